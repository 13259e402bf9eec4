package vmhost

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// write puts a word on a VM's disk, as its guest would; read returns it.
func (r rig) write(t testing.TB, id, word string) {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(r.cfg.Dir, id, rundir.DiskFile), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt([]byte(word), 0); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

func (r rig) read(t testing.TB, id string) string {
	t.Helper()
	f, err := os.Open(filepath.Join(r.cfg.Dir, id, rundir.DiskFile))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	buf := make([]byte, 32)
	n, err := f.ReadAt(buf, 0)
	if n == 0 {
		t.Fatal(err)
	}
	return strings.Trim(string(buf[:n]), "\x00")
}

func asideNames(m *Manager) []string {
	var out []string
	for _, d := range m.AsideDisks() {
		out = append(out, d.VM+" "+d.Incarnation)
	}
	return out
}

func small(t testing.TB) rig {
	r := fakeRig(t)
	r.vm.DiskBytes = vmspec.MinDisk
	return r
}

func TestDiskIsSetAsideAndComesBack(t *testing.T) {
	r := small(t)
	r.vm.OwnerKey = "olga"
	m := r.manage(t)
	as := func(incarnation string) vmspec.VM {
		vm := r.vm
		vm.Incarnation, vm.Pack = incarnation, "pack of "+incarnation
		return vm
	}
	up := func(incarnation string) {
		t.Helper()
		m.sync(t, as(incarnation))
		m.await(t, r, "web-0", "ready as "+incarnation, func(s vmspec.Status) bool { return ready(s) && s.Incarnation == incarnation && s.HasData })
	}
	up("first")
	r.write(t, "web-0", "precious")
	up("second")
	if got := r.read(t, "web-0"); got != "" {
		t.Fatalf("the second disk contains %q, want an empty disk", got)
	}
	r.write(t, "web-0", "newer")
	aside := m.AsideDisks()
	if len(aside) != 1 || aside[0].VM != "web-0" || aside[0].Incarnation != "first" || aside[0].Owner != "olga" || aside[0].Pack != "pack of first" ||
		aside[0].Bytes != vmspec.MinDisk || aside[0].Used == 0 || aside[0].Used > 1<<20 || aside[0].Why == "" ||
		aside[0].Until.Sub(aside[0].Since) != AsideRetention || time.Since(aside[0].Since) > time.Minute {
		t.Fatalf("set aside: %+v", aside)
	}
	up("first")
	if got := r.read(t, "web-0"); got != "precious" {
		t.Errorf("the restored first disk contains %q, want its old data", got)
	}
	if got := asideNames(m.Manager); !slices.Equal(got, []string{"web-0 second"}) {
		t.Errorf("set aside: %v", got)
	}

	// The replica leaves this node, and returns.
	m.sync(t)
	testwait.Until(t, r.patience, "VM gone", func() bool { return len(m.List()) == 0 })
	if got := asideNames(m.Manager); !slices.Equal(got, []string{"web-0 second", "web-0 first"}) {
		t.Errorf("set aside: %v", got)
	}
	up("first")
	if got := r.read(t, "web-0"); got != "precious" {
		t.Errorf("after the replica returned, its disk contains %q, want its old data", got)
	}
}

// This includes a disk whose stored definition lacks the pack.
func TestDiskRemembersItsPack(t *testing.T) {
	r := small(t)
	m := r.manage(t)
	as := func(incarnation, pack string, restart uint64) {
		t.Helper()
		r.vm.Incarnation, r.vm.Pack, r.vm.Restart = incarnation, pack, restart
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "ready with pack "+pack, func(s vmspec.Status) bool {
			return ready(s) && s.Incarnation == incarnation && s.Restart == restart && s.Pack == pack && s.HasData
		})
	}
	as("first", "", 0)
	m.end(t)
	m = r.manage(t)
	as("first", "one", 0) // the same run
	as("first", "two", 1)
	m.end(t)
	m = r.manage(t)
	as("second", "three", 2)
	if aside := m.AsideDisks(); len(aside) != 1 || aside[0].Incarnation != "first" || aside[0].Pack != "two" {
		t.Errorf("set aside: %+v", aside)
	}
}

// That includes the disks that were set aside. Only the owner's deletion counts.
func TestDeletedInstanceLeavesNoDisk(t *testing.T) {
	r := small(t)
	m := r.manage(t)
	other := r.vm
	other.ID, other.OwnerKey, r.vm.OwnerKey = "app-0", "otto", "olga"
	for _, incarnation := range []string{"1", "2"} {
		r.vm.Incarnation, other.Incarnation = incarnation, incarnation
		m.sync(t, r.vm, other)
		for _, id := range []string{"web-0", "app-0"} {
			m.await(t, r, id, "ready", func(s vmspec.Status) bool { return ready(s) && s.Incarnation == incarnation && s.HasData })
		}
	}
	m.SetDeletedFunc(func(id, owner string) bool { return id == "web-0" && owner == "olga" })
	m.sync(t)
	want := []string{"app-0 1", "app-0 2"}
	testwait.Until(t, r.patience, "web's disks are deleted and app's disks are kept", func() bool {
		return len(m.List()) == 0 && slices.Equal(asideNames(m.Manager), want)
	})
	if left, err := filepath.Glob(filepath.Join(r.cfg.Dir, "*", "*web*")); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

func TestEmptyDiskIsNotSetAside(t *testing.T) {
	r := small(t)
	r.cfg.Fake.Script = func(vmspec.VM) FakeRun { return FakeRun{ReadyAfter: time.Hour} }
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "launching", func(s vmspec.Status) bool { return s.PID != 0 })
	m.sync(t)
	testwait.Until(t, r.patience, "VM gone", func() bool { return len(m.List()) == 0 })
	if got := m.AsideDisks(); len(got) != 0 {
		t.Errorf("set aside: %+v", got)
	}
}

// The oldest disks are deleted earlier if the host needs the space.
func TestSetAsideDisksExpireAfterAWeek(t *testing.T) {
	r := small(t)
	m := r.manage(t)
	for _, incarnation := range []string{"1", "2", "3", "4"} {
		r.vm.Incarnation = incarnation
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.Incarnation == incarnation && s.HasData })
		r.write(t, "web-0", "data")
	}
	m.end(t)
	left := func(free func(aside uint64) uint64, after time.Duration) []string {
		t.Helper()
		m.now.Store(func() time.Time { return time.Now().Add(after) })
		m.free.Store(func() (uint64, error) {
			usage, err := MeasureDisk(r.cfg.Dir)
			return free(usage.Reclaimable), err
		})
		if err := m.disks.Tidy(); err != nil {
			t.Fatal(err)
		}
		return asideNames(m.Manager)
	}
	plenty := func(uint64) uint64 { return 1 << 40 }
	all := m.AsideDisks()
	if got := left(plenty, AsideRetention-time.Hour); len(got) != 3 {
		t.Errorf("disks kept before the week is over: %v, want all 3", got)
	}
	// Without set-aside disks there would be space for 20, so space for 2 must stay free.
	room := 20 * all[0].Used
	if got := left(func(aside uint64) uint64 { return room - 18*all[0].Used - aside + all[0].Used }, 0); !slices.Equal(got, []string{"web-0 2", "web-0 3"}) {
		t.Errorf("disks kept on a nearly full host: %v, want the 2 newest", got)
	}
	if got := left(plenty, AsideRetention+time.Minute); len(got) != 0 {
		t.Errorf("after a week: %v", got)
	}
}

func TestDiskGrowsAndNeverShrinks(t *testing.T) {
	r := small(t)
	m := r.manage(t)
	m.sync(t, r.vm)
	m.await(t, r, "web-0", "ready", ready)
	r.write(t, "web-0", "precious")
	for _, c := range []struct{ wish, size uint64 }{{2 * vmspec.MinDisk, 2 * vmspec.MinDisk}, {vmspec.MinDisk, 2 * vmspec.MinDisk}} {
		r.vm.DiskBytes = c.wish
		r.vm.Restart++
		m.sync(t, r.vm)
		s := m.await(t, r, "web-0", "ready again", func(s vmspec.Status) bool { return ready(s) && s.Restart == r.vm.Restart })
		info, err := os.Stat(filepath.Join(r.cfg.Dir, "web-0", rundir.DiskFile))
		if err != nil || uint64(info.Size()) != c.size || s.Size.DiskBytes != c.size {
			t.Errorf("requested %d bytes: the disk file is %v, the status reports %d bytes (%v)", c.wish, info, s.Size.DiskBytes, err)
		}
		if got := r.read(t, "web-0"); got != "precious" {
			t.Errorf("wish for %d: %q", c.wish, got)
		}
	}
}

// copyVMs copies a Manager's folder. Only the start of each disk has data.
func copyVMs(t testing.TB, to, from string) {
	err := filepath.WalkDir(from, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name, err := filepath.Rel(from, path)
		if err != nil {
			return err
		}
		if d.IsDir() {
			return os.MkdirAll(filepath.Join(to, name), 0o700)
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		in, err := os.Open(path)
		if err != nil {
			return err
		}
		defer in.Close()
		begin, err := io.ReadAll(io.LimitReader(in, 64<<10))
		if err != nil {
			return err
		}
		copied := filepath.Join(to, name)
		return errors.Join(os.WriteFile(copied, begin, 0o600), os.Truncate(copied, info.Size()))
	})
	if err != nil {
		t.Errorf("copy of %s: %v", from, err)
	}
}

// formd is killed between any two steps of replacing, growing and restoring a disk.
func TestDisksSurviveACrashAtEachStep(t *testing.T) {
	r := small(t)
	m := r.manage(t)
	vm := func(incarnation string, size uint64) vmspec.VM {
		v := r.vm
		v.Incarnation, v.DiskBytes, v.Restart = incarnation, size, size
		return v
	}
	type snapshot struct{ what, dir string }
	var shots []snapshot
	during := ""
	durable.CrashPoint = func(what string) {
		if during == "" {
			return
		}
		dir := t.TempDir()
		copyVMs(t, dir, r.cfg.Dir)
		shots = append(shots, snapshot{during + ": " + what, dir})
	}
	t.Cleanup(func() { durable.CrashPoint = func(string) {} })
	step := func(name string, v vmspec.VM, word string) {
		t.Helper()
		during = name
		m.sync(t, v)
		m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool {
			return ready(s) && s.Incarnation == v.Incarnation && s.Restart == v.Restart && s.HasData
		})
		m.end(t) // the Manager has stopped, so the hook is not in use
		during = ""
		if word != "" {
			r.write(t, "web-0", word)
		}
		m = r.manage(t)
	}
	step("", vm("first", vmspec.MinDisk), "precious")
	step("another disk", vm("second", vmspec.MinDisk), "")
	step("the first again", vm("first", vmspec.MinDisk), "")
	step("a larger one", vm("first", 2*vmspec.MinDisk), "")
	m.end(t)
	durable.CrashPoint = func(string) {}
	if len(shots) < 12 {
		t.Errorf("only %d moments", len(shots))
	}
	for _, shot := range shots {
		t.Run(shot.what, func(t *testing.T) {
			// The next formd may find either of the two desired states.
			for _, wishes := range [][]string{{"first"}, {"second", "first"}} {
				again := small(t)
				again.cfg.Dir = filepath.Join(t.TempDir(), "vms")
				copyVMs(t, again.cfg.Dir, shot.dir)
				m := again.manage(t)
				for _, incarnation := range wishes {
					m.sync(t, vm(incarnation, vmspec.MinDisk))
					m.await(t, again, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.Incarnation == incarnation && s.HasData })
				}
				if got := again.read(t, "web-0"); got != "precious" {
					t.Errorf("after starting incarnations %v, the first disk contains %q, want its old data", wishes, got)
				}
				m.end(t)
			}
		})
	}
}
