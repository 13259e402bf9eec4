package vmhost

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
)

// The refusal comes before a VM is stopped or the disk is filled.
func TestWorkThatDoesNotFitIsRefusedEarly(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	h.backUp("rows-4")
	h.disks.Free = func() (uint64, error) { return 8 << 10, nil }
	refused := func(what string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), "to spare") {
			t.Errorf("%s: %v", what, err)
		}
	}
	refused("checkpoint restore", h.RequestRestore("web-0", "rows-4"))
	refused("restore", restoreBackup(h))
	h.vm.Run = false
	must(h.t, h.converge())
	for name := range h.checkpointRows() {
		must(h.t, h.DropCheckpoint("web-0", name))
	}
	refused("the first checkpoint of a stopped VM", takeNine(h))
}

func TestFullDiskDeletesVolumesOfDeletedInstances(t *testing.T) {
	dir, fill, _ := smallDisk(t)
	h := newTableHost(t, dir)
	h.replace("new-0")
	h.insert(5)
	must(h.t, fill())
	must(h.t, h.disks.Tidy())
	noGarbage(h)
	flow{rows: 5}.finished(h)
}

func TestDiskUsageCountsCheckpointsAndDisksSetAside(t *testing.T) {
	h := newTableHost(t, t.TempDir())
	var last uint64
	grows := func(what string, want bool) {
		t.Helper()
		u, err := MeasureDisk(h.cfg.Dir)
		now := u.Retained + u.Reclaimable
		if err != nil || now > last != want {
			t.Errorf("%s: %d bytes, before %d: %v", what, now, last, err)
		}
		last = now
	}
	grows("checkpoints that were asked for", true)
	h.insert(20)
	grows("rows of a VM that runs", false)
	must(h.t, h.disks.TakePeriodicCheckpoint(t.Context(), "web-0"))
	grows("an automatic checkpoint", true)
	must(h.t, h.release("second", "2"))
	grows("a disk set aside", true)
	if u, err := MeasureDisk(h.cfg.Dir); err != nil || u.Promised != 2*vmspec.MinDisk || u.Retained == 0 || u.Reclaimable == 0 {
		t.Errorf("%+v, %v", u, err)
	}
	must(h.t, h.disks.MarkVolumesLeft("web-0"))
	grows("volumes whose replica left", true)
	must(h.t, os.Truncate(filepath.Join(h.disks.VolumesOf("web-0"), checkpointsDir, "rows-3", changesFile), 1))
	grows("a damaged checkpoint", false)
	h.replace("new-0")
	must(h.t, h.disks.Tidy())
	grows("a deleted instance", false)
	if last != 0 {
		t.Errorf("a deleted instance still counts as using %d bytes", last)
	}
}
