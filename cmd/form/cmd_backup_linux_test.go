package main

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	settings "github.com/formthefog/formation/store/run"
)

// writtenBy unpacks what the code of a commit wrote: see testdata/released-volumes/make.sh.
func writtenBy(t *testing.T, commit string) string {
	dir := t.TempDir()
	if out, err := exec.Command("tar", "-C", dir, "-xzf", "testdata/released-volumes/"+commit+".tar.gz").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return dir
}

func TestReleasedVersionsVolumes(t *testing.T) {
	dir := filepath.Join(writtenBy(t, "60d1d64"), "vms")
	m, err := vmhost.New(vmhost.Config{Dir: dir, Driver: vmhost.DriverFake, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	vm := vmspec.VM{ID: "web-0", Incarnation: "second", Restart: 2, OwnerKey: stmt.KeyOf(testKey(1)).String(), Run: true, Kernel: "k", Initrd: "i",
		Lowers: []string{"l"}, VCPU: 1, MemoryBytes: 256 << 20, DiskBytes: vmspec.MinDisk, VolumeBytes: vmspec.MinDisk}
	vm.Guest.Volumes = []settings.Volume{{Path: "/data", Bytes: vmspec.MinDisk}}
	// Check before Run, which deletes the volume once the fixture is a week old.
	if aside := m.AsideDisks(); len(aside) != 1 || aside[0].Incarnation != "first" || aside[0].Owner != vm.OwnerKey || aside[0].Used == 0 {
		t.Errorf("set aside: %+v", aside)
	}
	ended := make(chan error, 1)
	go func() { ended <- m.Run(t.Context()) }()
	t.Cleanup(func() { must(t, <-ended) })
	startsWith := func(checkpoint string, rows int) {
		t.Helper()
		if checkpoint != "" {
			must(t, m.RequestRestore(vm.ID, checkpoint))
		}
		vm.Restart++
		must(t, m.Sync(t.Context(), []vmspec.VM{vm}))
		deadline := time.After(time.Minute)
		for s := m.List()[0]; !s.Ready || s.Restart != vm.Restart; s = m.List()[0] {
			select {
			case <-m.Changed():
			case <-deadline:
				t.Fatalf("the VM was not ready within a minute: %+v", s)
			}
		}
		f, err := os.Open(filepath.Join(dir, ".volumes", vm.ID, "disk.raw"))
		must(t, err)
		data, err := io.ReadAll(io.LimitReader(f, 1<<20))
		must(t, errors.Join(err, f.Close()))
		if n := bytes.Count(data, []byte{'r'}); n != rows {
			t.Errorf("checkpoint %q: %d rows, want %d", checkpoint, n, rows)
		}
	}
	old, err := m.Checkpoints(vm.ID)
	if err != nil || len(old) != 3 {
		t.Fatalf("checkpoints: %+v, %v", old, err)
	}
	startsWith("", 11)
	must(t, m.TakeCheckpoint(t.Context(), vm.ID, "today", ""))
	for i, rows := range []int{5, 9, 14} {
		startsWith(old[i].Name, rows)
		must(t, m.DropCheckpoint(vm.ID, old[i].Name))
	}
	startsWith("today", 11)
}

func TestReleasedVersionsBackups(t *testing.T) {
	h := newDataHome(t)
	h.succeeds("restore", filepath.Join(writtenBy(t, "60d1d64"), "backup"), "--name", "copy")
	h.hasRows("copy", 9)
}
