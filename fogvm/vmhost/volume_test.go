package vmhost

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store/run"
)

// Names in a data folder. They were released, so the tests spell them out.
const (
	volumesDir      = ".volumes"
	checkpointsDir  = "checkpoints"
	changesFile     = "changes"
	copiedDisk      = ".copy"
	receivingPrefix = ".taken-"
	trashPrefix     = ".gone-"
)

// volumeRig returns a rig with a volume, and the path of its disk.
func volumeRig(t *testing.T) (rig, string) {
	r := small(t)
	r.vm.OwnerKey, r.vm.VolumeBytes = "olga", vmspec.MinDisk
	r.vm.Guest.Volumes = []run.Volume{{Path: "/data", Bytes: vmspec.MinDisk}}
	return r, filepath.Join(r.cfg.Dir, volumesDir, "web-0", rundir.DiskFile)
}

// Volumes survive a new disk, the replica leaving and returning, and a pack without volumes. They
// never shrink.
func TestVolumesOutliveDisks(t *testing.T) {
	r, file := volumeRig(t)
	m := r.manage(t)
	up := func(what string, change func(vm *vmspec.VM)) {
		t.Helper()
		change(&r.vm)
		r.vm.Restart++
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "ready "+what, func(s vmspec.Status) bool { return ready(s) && s.Restart == r.vm.Restart && s.HasVolumes })
		if got, err := readStart(file); err != nil || string(got[:8]) != "precious" {
			t.Fatalf("%s: the volumes contain %q, want their old data: %v", what, got[:min(len(got), 8)], err)
		}
	}
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.HasVolumes })
	f, err := os.OpenFile(file, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteString("precious"); err != nil || f.Close() != nil {
		t.Fatal(err)
	}
	up("with another disk", func(vm *vmspec.VM) { vm.Incarnation = "second" })
	volumes := r.vm.Guest.Volumes
	up("without volumes", func(vm *vmspec.VM) { vm.VolumeBytes, vm.Guest.Volumes = 0, nil })
	for _, size := range []uint64{2 * vmspec.MinDisk, vmspec.MinDisk} {
		up("with another size", func(vm *vmspec.VM) { vm.VolumeBytes, vm.Guest.Volumes = size, volumes })
		if info, err := os.Stat(file); err != nil || info.Size() != 2*vmspec.MinDisk {
			t.Errorf("wish for %d: %v, %v", size, info, err)
		}
	}
	m.sync(t)
	testwait.Until(t, r.patience, "unused volumes", func() bool {
		v := m.UnusedVolumes()
		return len(m.List()) == 0 && len(v) == 1 && v[0].VM == "web-0" && v[0].Owner == "olga" && v[0].Bytes == 2*vmspec.MinDisk && !v[0].Since.IsZero() && v[0].Until.IsZero()
	})
	m.now.Store(func() time.Time { return time.Now().Add(100 * AsideRetention) })
	m.free.Store(func() (uint64, error) { return 0, nil })
	if err := m.disks.Tidy(); err != nil || len(m.UnusedVolumes()) != 1 {
		t.Errorf("tidying failed or deleted the volumes of an existing instance: %v", err)
	}
	m.now.Store(time.Now)
	up("after its return", func(*vmspec.VM) {})
	if got := m.UnusedVolumes(); len(got) > 0 {
		t.Errorf("volumes in use are listed as unused: %+v", got)
	}
}

// They are deleted earlier if the host needs the space.
func TestVolumesOfADeletedInstanceExpireAfterAWeek(t *testing.T) {
	for _, c := range []struct {
		what  string
		after time.Duration
		free  uint64
		left  int
	}{
		{"before the week is over", AsideRetention - time.Hour, 1 << 40, 1},
		{"after a week", AsideRetention + time.Hour, 1 << 40, 0},
		{"on a full disk", time.Hour, 0, 0},
	} {
		t.Run(c.what, func(t *testing.T) {
			r, file := volumeRig(t)
			m := r.manage(t)
			m.sync(t, r.vm)
			m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.HasVolumes })
			must(t, os.WriteFile(file, make([]byte, 8192), 0o600))
			m.SetDeletedFunc(func(id, owner string) bool { return id == "web-0" && owner == "olga" })
			m.sync(t)
			testwait.Until(t, r.patience, "the VM is removed", func() bool { return len(m.List()) == 0 })
			if err := m.disks.Tidy(); err != nil {
				t.Fatal(err)
			}
			if got := m.UnusedVolumes(); len(got) != 1 || got[0].Until.IsZero() {
				t.Fatalf("unused volumes right after the instance was deleted: %+v, want one entry with an expiry time", got)
			}
			m.end(t)
			m.now.Store(func() time.Time { return time.Now().Add(c.after) })
			m.free.Store(func() (uint64, error) { return c.free, nil })
			if err := m.disks.Tidy(); err != nil {
				t.Fatal(err)
			}
			if got := m.UnusedVolumes(); len(got) != c.left {
				t.Errorf("left: %+v", got)
			}
		})
	}
}

// readStart returns the first bytes of a disk, most of which is a hole.
func readStart(disk string) ([]byte, error) {
	f, err := os.Open(disk)
	if err != nil {
		return nil, err
	}
	start := make([]byte, 64)
	_, err = io.ReadFull(f, start)
	return start, errors.Join(err, f.Close())
}
