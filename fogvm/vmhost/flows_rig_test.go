package vmhost

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// tableHost is a Manager whose VM keeps a table in its volumes. Instead of calling Run, the test
// drives the steps, so their order is deterministic.
type tableHost struct {
	*Manager
	t       *testing.T
	vm      vmspec.VM
	clock   time.Time
	deleted map[string]bool // VMs whose instance is deleted
	backup  bytes.Buffer
}

// newTableHost has 9 rows in its volumes, and checkpoints that are named for their rows.
func newTableHost(t *testing.T, dir string) *tableHost {
	r, _ := volumeRig(t)
	r.vm.Pack = "first"
	h := &tableHost{t: t, vm: r.vm, clock: time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC), deleted: map[string]bool{}}
	h.boot(dir)
	must(h.t, h.converge())
	must(h.t, writeRows(filepath.Join(dir, h.vm.ID, rundir.DiskFile), 2))
	for _, n := range []int{3, 4, 8} { // a small change after a large one, and the reverse
		h.insert(n)
		must(h.t, h.TakeCheckpoint(t.Context(), h.vm.ID, "rows-"+strconv.Itoa(n), ""))
	}
	h.insert(9)
	return h
}

// boot replaces the Manager by a new one that finds no VM running.
func (h *tableHost) boot(dir string) {
	m, err := New(Config{Dir: dir, Driver: DriverFake, Fake: &Fake{}, CheckpointEvery: time.Hour, Logger: testLogger(h.t)})
	must(h.t, err)
	m.disks.Now = func() time.Time { return h.clock }
	m.SetDeletedFunc(func(id, _ string) bool { return h.deleted[id] })
	h.Manager = m
}

// converge makes h.vm the only running VM.
func (h *tableHost) converge() error {
	must(h.t, h.Sync(h.t.Context(), []vmspec.VM{h.vm}))
	for _, s := range h.List() {
		w := h.workers[s.ID]
		testwait.Until(h.t, time.Minute, "the fake driver forgets the VM that exited", func() bool {
			_, err := h.hyp.adopt(h.t.Context(), w.dir)
			return w.currentVM() != nil || errors.Is(err, ErrNotRunning)
		})
		w.resetBackoff()
		gone, _, err := w.reconcileStep(h.t.Context())
		switch {
		case err != nil:
			return err
		case gone:
			h.retireWorker(w)
		case h.vm.Run:
			w.markHasData()
		}
	}
	return nil
}

// replace deletes the instance and runs another one.
func (h *tableHost) replace(id string) {
	h.deleted[h.vm.ID], h.vm.ID = true, id
	must(h.t, h.converge())
}

func (h *tableHost) volumes() string {
	return filepath.Join(h.disks.VolumesOf(h.vm.ID), rundir.DiskFile)
}

func (h *tableHost) insert(upTo int) { must(h.t, writeRows(h.volumes(), upTo)) }

// writeRows writes a table: its first block has the number of rows, and each row has a block.
func writeRows(disk string, n int) error {
	f, err := os.OpenFile(disk, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte{byte(n)}, 0)
	for i := 1; i <= n && err == nil; i++ {
		_, err = f.WriteAt([]byte{byte(i)}, place(i))
	}
	return errors.Join(err, f.Close())
}

// rows counts the rows on a disk. It fails if the table is inconsistent.
func (h *tableHost) rows(disk string) (n int) {
	h.t.Helper()
	f, err := os.Open(disk)
	must(h.t, err)
	defer f.Close()
	var table [32]byte
	for i := range table {
		_, err := f.ReadAt(table[i:i+1], place(i))
		must(h.t, err)
		if i > 0 && int(table[i]) == i {
			n++
		}
	}
	if n != int(table[0]) {
		h.t.Fatalf("the table's header counts %d rows, but the table has %d: %v", table[0], n, table[1:])
	}
	return n
}

// checkpointRows counts the rows of each checkpoint. One named rows-N must have N.
func (h *tableHost) checkpointRows() map[string]int {
	h.t.Helper()
	out, disk := map[string]int{}, filepath.Join(h.t.TempDir(), "disk")
	all, err := h.Checkpoints(h.vm.ID)
	must(h.t, err)
	for _, c := range all {
		name := c.Name
		if c.Bytes == 0 && c.DiskBytes > 0 { // it has only the disk that a restore has replaced
			continue
		}
		must(h.t, disks.WriteCheckpoint(disk, h.disks.VolumesOf(h.vm.ID), name))
		out[name] = h.rows(disk)
		if n, ok := strings.CutPrefix(name, "rows-"); ok && n != strconv.Itoa(out[name]) {
			h.t.Errorf("checkpoint %s has %d rows, want the number in its name", name, out[name])
		}
	}
	return out
}

// noLeftovers fails if a partial copy of a disk remains.
func (h *tableHost) noLeftovers() {
	h.t.Helper()
	must(h.t, filepath.WalkDir(filepath.Join(h.cfg.Dir, volumesDir), func(path string, _ fs.DirEntry, err error) error {
		for _, prefix := range []string{".copy", ".new", rundir.DiskFile + ".next", receivingPrefix} {
			if strings.HasPrefix(filepath.Base(path), prefix) {
				h.t.Errorf("%s is left", path)
			}
		}
		return err
	}))
}

// smallDisk mounts a file system. fill uses up all blocks and inodes, so that even mkdir fails, as
// on a full ext4. empty frees them.
func smallDisk(t *testing.T) (dir string, fill, empty func() error) {
	root := t.TempDir()
	if err := syscall.Mount("tmpfs", root, "tmpfs", 0, "size=2m,nr_inodes=80,mode=0700"); err != nil {
		t.Skipf("a small file system needs root: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(root, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
	ballast := filepath.Join(root, "ballast")
	fill = func() error {
		err := errors.Join(os.Mkdir(ballast, 0o700), os.WriteFile(filepath.Join(ballast, "blocks"), make([]byte, 2<<20), 0o600))
		if !errors.Is(err, syscall.ENOSPC) {
			return fmt.Errorf("the disk is not full: %v", err)
		}
		for n := 0; ; n++ {
			if err := os.Mkdir(filepath.Join(ballast, strconv.Itoa(n)), 0o700); errors.Is(err, syscall.ENOSPC) {
				return nil
			} else if err != nil {
				return err
			}
		}
	}
	return filepath.Join(root, "vms"), fill, func() error { return os.RemoveAll(ballast) }
}

// eachStep calls at before flow, and at each of its crash points and syncs.
func eachStep(flow func() error, at func(n int, what string)) error {
	n, inside, sync := 0, false, durable.SyncFile
	durable.CrashPoint = func(what string) {
		if !inside {
			inside = true
			at(n, what)
			n, inside = n+1, false
		}
	}
	durable.SyncFile = func(f *os.File) error {
		durable.CrashPoint("sync of " + strings.TrimRight(filepath.Base(f.Name()), "-0123456789"))
		return sync(f)
	}
	defer func() { durable.CrashPoint, durable.SyncFile = func(string) {}, sync }()
	durable.CrashPoint("the beginning")
	return flow()
}

// tempInMemory puts the folders of subtests in memory, where thousands of syncs cost nothing.
func tempInMemory(t *testing.T) {
	if free, err := disks.FreeBytes("/dev/shm"); err == nil && free > 32<<20 {
		t.Setenv("TMPDIR", "/dev/shm")
	}
}
