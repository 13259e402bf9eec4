package vmhost

import (
	"bytes"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func awaitsCopy(s vmspec.Status) bool {
	return s.Phase == vmspec.Launching && s.Why.Code == codes.AwaitsCopy
}

func failedWith(text string) func(vmspec.Status) bool {
	return func(s vmspec.Status) bool { return s.Phase == vmspec.Failed && strings.Contains(s.Reason, text) }
}

func TestCopiedVMStartsOnlyWithARule(t *testing.T) {
	r := fakeRig(t)
	vm := copiedVM(r)
	m := r.manage(t)
	m.sync(t, vm)
	m.await(t, r, vm.ID, "failed without a service", failedWith("no service for copies"))
	m.end(t)

	n := newCopyNode(t, r, 1)
	n.sync(t, vm)
	n.await(t, r, vm.ID, "waiting without a rule", awaitsCopy)
	n.setRule(nil, true)
	n.await(t, r, vm.ID, "showing the refusal", func(s vmspec.Status) bool { return awaitsCopy(s) && s.Reason == "waits for n9" })
	if made, err := os.ReadDir(r.cfg.Dir); err != nil || len(made) > 0 {
		t.Errorf("a refused VM has made %v: %v", made, err)
	}
	n.found()
	n.run(vm)
	if _, err := n.CopyFiles(vm.ID, vm.OwnerKey, true); err == nil {
		t.Error("the disks of a running VM were handed to a stream")
	}
	n.stop(vm)
}

func TestStandbyTakesOverWithDisksAndNotes(t *testing.T) {
	a, b, vm := copiedPair(t)
	a.hold(2, b)
	vm.Secrets = []guestwire.Secret{{Name: "token"}}
	before := a.run(vm)
	end := b.follow(a.runningLog())
	a.write("r2", "v2")
	vm = withVolume(vm, 2*vmspec.MinDisk)
	vm.Restart, vm.Pack = 1, "larger"
	if s := a.run(vm); s.Launches != before.Launches {
		t.Error("the VM was restarted to grow")
	}
	a.end(t) // the log outlives its Manager
	a.managed = a.r.manage(t)
	a.sync(t, vm)
	testwait.Until(t, a.r.patience, "the standby has the new label", func() bool {
		label, _ := disklog.StoredLabel(nil, filepath.Join(a.r.cfg.Dir, ".copies", vm.ID, "log"))
		return bytes.Count(label, []byte("larger")) == 2
	})
	a.write("r3", "v3")
	end()
	if usage, err := MeasureDisk(b.r.cfg.Dir); err != nil || usage.Promised != 3*vmspec.MinDisk || len(b.UnusedVolumes()) > 0 {
		t.Errorf("the standby uses %+v, and lists %v as unused: %v", usage, b.UnusedVolumes(), err)
	}

	a.setRule(nil, true)
	must(t, a.KillVM(t.Context(), vm.ID))
	a.await(t, a.r, vm.ID, "waiting", awaitsCopy)
	b.hold(3)
	b.stop(vm)
	if s, _ := b.status(vm.ID); !s.HasData || !s.HasVolumes || s.Pack != "larger" || s.Size != sizeOf(vm) {
		t.Errorf("before its first start, the new holder reports %+v", s)
	}
	b.run(vm)
	b.expect("r3", "v3")
	b.write("r4", "v4")

	a.follow(b.runningLog())() // while Sync still lists its VM
	b.stop(vm)
	a.hold(4)
	a.run(vm)
	a.expect("r4", "v4")
	if aside := a.AsideDisks(); len(aside) > 0 {
		t.Errorf("disks were set aside: %v", aside)
	}
}

func TestBirthOfVolumesFollowsThemAndIsNewForEmptyOnes(t *testing.T) {
	a, b, vm := copiedPair(t)
	birthOn := func(n *copyNode, checkpoint string) string {
		must(t, n.TakeCheckpoint(t.Context(), vm.ID, checkpoint, ""))
		c, err := n.OpenCheckpoint(t.Context(), vm.ID, checkpoint, "")
		must(t, errors.Join(err, c.Close()))
		return c.Birth
	}
	first := birthOn(a, "first")
	a.stop(vm)
	a.hold(2, b)
	b.followAtRest(a)
	b.hold(3)
	b.run(vm)
	other, _, _ := copiedPair(t)
	if moved, empty := birthOn(b, "moved"), birthOn(other, "empty"); moved != first || empty == first {
		t.Errorf("the birth is %q, on the next node %q, and for other volumes %q", first, moved, empty)
	}
}

// See longhorn#1298.
func TestDamagedCheckpointIsNotRestored(t *testing.T) {
	a, _, vm := copiedPair(t)
	must(t, a.TakeCheckpoint(t.Context(), vm.ID, "one", ""))
	f, err := os.OpenFile(filepath.Join(disks.VolumeDir(filepath.Join(a.r.cfg.Dir, vm.ID)), "checkpoints", "one", "changes"), os.O_WRONLY, 0)
	must(t, err)
	_, err = f.WriteAt([]byte("rot"), 0)
	must(t, errors.Join(err, f.Close()))
	if err := a.RequestRestore(vm.ID, "one"); !errors.Is(err, blocks.ErrDamaged) {
		t.Errorf("the request returns %v", err)
	}
	vm.Restart++
	a.run(vm)
	a.expect("r1", "v1")
}

// QEMU does not see a repair, so its bitmap would keep the damage in all later checkpoints.
func TestCopyAfterARepairIsWhole(t *testing.T) {
	a, b, vm := copiedPair(t)
	a.stop(vm)
	a.hold(2, b)
	must(t, a.openCopy(false).Close())
	d, err := logged.Open(logged.SourceOf(filepath.Join(a.r.cfg.Dir, vm.ID)), *a.rule)
	must(t, err)
	defer d.Close()
	defer b.follow(d.Log())()
	compare := func() {
		testwait.UntilNil(t, a.r.patience, "a comparison", func() error { return d.Log().Compare(t.Context()) })
	}
	var m logged.Marks
	m.ForgetAfterRepairs(d.Repairs())
	m.Set("volumes", "first")
	compare()
	if !m.Tracks("volumes", "first", d.Repairs()) {
		t.Error("a comparison without a repair has made the next copy whole")
	}
	damaged, err := os.OpenFile(filepath.Join(disks.VolumeDir(filepath.Join(b.r.cfg.Dir, vm.ID)), rundir.DiskFile), os.O_WRONLY, 0)
	must(t, err)
	_, err = damaged.WriteAt([]byte("rot"), 0)
	must(t, errors.Join(err, damaged.Close()))
	compare()
	if m.Tracks("volumes", "first", d.Repairs()) {
		t.Error("the bitmap counts after a repair")
	}
	m.ForgetAfterRepairs(d.Repairs())
	if m.Tracks("volumes", "first", d.Repairs()) {
		t.Error("the next copy relies on the bitmap")
	}
}

func TestVMThatLeavesKeepsItsRootDiskWithTheCopy(t *testing.T) {
	a, _, vm := copiedPair(t)
	a.leave()
	c := a.openCopy(false)
	if state := c.State(); !state.Whole || state.Sizes[0] != vmspec.MinDisk || len(a.AsideDisks()) > 0 {
		t.Errorf("the copy is %+v, and %v are set aside", state, a.AsideDisks())
	}
	must(t, c.Close())
	a.run(vm)
	a.expect("r1", "v1")
}

func TestReleaseAndRollbackReachTheStandby(t *testing.T) {
	a, b, vm := copiedPair(t)
	second := vm
	second.Incarnation, second.Pack = "2", "second"
	a.run(second)
	a.expect("\x00", "v1")
	a.write("r2", "v2")
	b.follow(a.runningLog())()
	a.run(vm)
	a.expect("r1", "v2")
	b.follow(a.runningLog())()
	a.leave()

	b.hold(2)
	b.sync(t, second) // a rollback that the holder has not carried out
	b.await(t, b.r, vm.ID, "refused", failedWith("only its former node has disk 2"))
	second.Incarnation = "3"
	b.run(second) // a release that comes with the takeover
	b.expect("\x00", "v2")
	b.run(vm)
	b.expect("r1", "v2")
}

func TestAReleaseWithASmallerDiskComesWithTheTakeover(t *testing.T) {
	a, b, vm := copiedPair(t)
	larger := vm
	larger.DiskBytes, larger.Restart = 2*vm.DiskBytes, 1
	a.run(larger)
	b.follow(a.runningLog())()
	a.leave()

	vm.Incarnation, vm.Pack = "2", "second"
	b.hold(2)
	b.run(vm)
	b.expect("\x00", "v1")
}

func TestACheckpointOfSmallerVolumesReturnsUnderCopies(t *testing.T) {
	a, _, vm := copiedPair(t)
	must(t, a.TakeCheckpoint(t.Context(), vm.ID, "small", ""))
	larger := withVolume(vm, 2*vm.VolumeBytes)
	larger.Restart = 1
	a.run(larger)
	a.write("r2", "v2")

	must(t, a.RequestRestore(vm.ID, "small"))
	vm.Restart = 2 // its pack no longer asks for the larger volumes
	a.sync(t, vm)
	a.await(t, a.r, vm.ID, "ready", func(s vmspec.Status) bool { return ready(s) && s.Restart == vm.Restart })
	a.expect("r2", "v1")
}

func TestRestoresReachTheStandby(t *testing.T) {
	for name, restore := range map[string]func(t *testing.T, a *copyNode, vm *vmspec.VM){
		"a checkpoint": func(t *testing.T, a *copyNode, vm *vmspec.VM) {
			must(t, a.RequestRestoreWithDisk(vm.ID, "old", DiskTarget{Incarnation: vm.Incarnation, Pack: vm.Pack}))
			vm.Restart++
			a.run(*vm)
		},
		"an upload": func(t *testing.T, a *copyNode, vm *vmspec.VM) {
			upload(t, a, vm)
			a.run(*vm)
		},
		"an upload of another disk while stopped": func(t *testing.T, a *copyNode, vm *vmspec.VM) {
			a.stop(*vm)
			vm.Incarnation = "2"
			upload(t, a, vm)
		},
	} {
		t.Run(name, func(t *testing.T) {
			a, b, vm := copiedPair(t)
			must(t, a.TakeCheckpointWithDisk(t.Context(), vm.ID, "old", ""))
			a.run(vm)
			a.write("r2", "v2")
			b.follow(a.runningLog())()
			restore(t, a, &vm)
			a.stop(vm)
			b.followAtRest(a)
			b.hold(2)
			b.run(vm) // it does not wait for the restore's data
			b.expect("r1", "v1")
		})
	}
}

func upload(t *testing.T, n *copyNode, vm *vmspec.VM) {
	var data bytes.Buffer
	must(t, n.SendCheckpointWithDisk(t.Context(), vm.ID, "old", &data, func(_, _ int64) error { return nil }))
	vm.Restore = "backup"
	must(t, n.ReceiveRestoreWithDisk(t.Context(), vm.ID, vm.Restore, DiskTarget{Incarnation: vm.Incarnation, Pack: vm.Pack}, true, &data))
}

func TestCopyingBeginsAndEndsForAVMWithData(t *testing.T) {
	a, b := newCopyNode(t, fakeRig(t), 1), newCopyNode(t, fakeRig(t), 2)
	vm := copiedVM(a.r)
	vm.Copied = false
	a.run(vm)
	a.write("r1", "v1")
	if log, err := a.RunningLog(t.Context(), vm.ID); log != nil || err != nil {
		t.Errorf("a VM without copies has the log %v: %v", log, err)
	}
	vm.Copied = true
	a.sync(t, vm)
	a.await(t, a.r, vm.ID, "stopped for its first copy", awaitsCopy)
	a.found()
	b.follow(a.runningLog())()
	a.leave()

	must(t, a.RemoveCopy(vm.ID, false))
	if usage, err := MeasureDisk(a.r.cfg.Dir); err != nil || usage != (DiskUsage{}) {
		t.Errorf("a removed copy uses %+v: %v", usage, err)
	}
	must(t, b.RemoveCopy(vm.ID, true))
	b.setRule(nil, false)
	vm.Copied = false
	b.run(vm)
	b.expect("r1", "v1")
	if b.disks.HasCopy(vm.ID) {
		t.Error("the copy's folder is left")
	}
}

func TestStaleCopyOfAStandbyIsNeverUsed(t *testing.T) {
	_, b, vm := copiedPair(t)
	b.setRule(nil, false)
	if _, err := b.CopyFiles(vm.ID, vm.OwnerKey, false); !errors.Is(err, disks.ErrStandby) {
		t.Errorf("as the first copy of a new record: %v", err)
	}
	testwait.Until(t, b.r.patience, "it is listed as unused", func() bool {
		left := b.UnusedVolumes()
		return len(left) == 1 && left[0].Standby && !left[0].Gone
	})
	if err := b.TransferVolumes(vm.ID, "other-0", "olga"); err == nil {
		t.Error("another VM may take it")
	}
	vm.Copied = false
	b.sync(t, vm)
	if s := b.await(t, b.r, vm.ID, "failed", failedWith("standby's copy")); s.Launches > 0 {
		t.Error("it was started")
	}
}

func TestRemovedCopyLeavesWhatOnlyThisNodeHas(t *testing.T) {
	a, _, vm := copiedPair(t)
	must(t, a.TakeCheckpoint(t.Context(), vm.ID, "mirrored", ""))
	a.leave()
	must(t, errors.Join(a.SaveCopy(t.Context(), vm.ID, "test"), a.RemoveCopy(vm.ID, false)))
	left := names(t, a.Manager, vm.ID)
	if len(left) != 1 || left[0] == "mirrored" || durable.CanStat(filepath.Join(a.disks.VolumesOf(vm.ID), rundir.DiskFile)) {
		t.Fatalf("the volumes are left, or the checkpoints %q", left)
	}
	disk := filepath.Join(t.TempDir(), "disk")
	must(t, disks.WriteCheckpoint(disk, a.disks.VolumesOf(vm.ID), left[0]))
	if data, err := os.ReadFile(disk); err != nil || !bytes.HasPrefix(data, []byte("v1")) {
		t.Errorf("the saved checkpoint has lost its content: %v", err)
	}
}

func TestLostDiskIsNeverReplacedByAnEmptyOne(t *testing.T) {
	for name, lost := range map[string][]string{"volumes": {".volumes/web-0"}, "root disk": {"web-0", ".copies/web-0/root.raw"}} {
		t.Run(name, func(t *testing.T) {
			a, _, vm := copiedPair(t)
			for _, path := range lost {
				must(t, os.RemoveAll(filepath.Join(a.r.cfg.Dir, path)))
			}
			a.sync(t, vm)
			a.await(t, a.r, vm.ID, "failed", failedWith("does not start empty"))
			a.stop(vm)
			c := a.openCopy(false)
			if c.State().Whole {
				t.Error("the copy counts as whole")
			}
			must(t, c.Close())
		})
	}
}

func TestAFormerHoldersVolumesAreNotTheLatest(t *testing.T) {
	a, _, vm := copiedPair(t)
	a.leave()
	must(t, a.RetireCopy(vm.ID))
	if left := a.UnusedVolumes(); len(left) != 1 || !left[0].Standby {
		t.Errorf("left: %+v", left)
	}
}

func TestCopiesOfADeletedInstance(t *testing.T) {
	a, b, vm := copiedPair(t)
	a.leave()
	must(t, a.RemoveCopy(vm.ID, true))
	for n, isStandby := range map[*copyNode]bool{a: false, b: true} {
		n.SetDeletedFunc(func(id, owner string) bool { return id == vm.ID && owner == "olga" })
		n.setRule(nil, false)
		testwait.Until(t, n.r.patience, "the root disk is deleted", func() bool {
			return !durable.CanStat(filepath.Join(n.r.cfg.Dir, ".copies", vm.ID)) && len(n.AsideDisks()) == 0
		})
		if left := n.UnusedVolumes(); len(left) != 1 || !left[0].Gone || left[0].Standby != isStandby || left[0].Name != "web" || left[0].Pack != "first" {
			t.Errorf("left: %+v", left)
		} else if last := left[0].LastWrite; last.Origin != testOrigin || last.Epoch == 0 || last.Seq == 0 {
			t.Errorf("their last write is %+v", last)
		}
	}
	must(t, a.EraseVolumes(t.Context(), vm.ID, "olga"))

	// Another instance, which is copied too, takes the standby's volumes.
	heir := vm
	heir.ID, heir.Restore = "heir-0", vm.ID
	files, err := b.CopyFiles(heir.ID, "olga", false)
	must(t, err)
	c, err := disklog.Create(files, testOrigin, 1, true)
	must(t, errors.Join(err, c.Close(), b.TransferVolumes(vm.ID, heir.ID, "olga")))
	b.hold(1)
	b.run(heir)
	if got, err := b.r.cfg.Fake.ReadDisk(heir.ID, "volumes", 0, 2); string(got) != "v1" {
		t.Errorf("the heir has %q: %v", got, err)
	}
	b.stop(heir)
}

func TestDisksAreBorrowedOnlyForWork(t *testing.T) {
	a, _, vm := copiedPair(t)
	for range 3 {
		vm.Restart++
		vm.Run = false
		a.sync(t, vm)
		a.await(t, a.r, vm.ID, "stopped", func(s vmspec.Status) bool { return s.Restart == vm.Restart })
	}
	a.change(func() {
		if a.loans != 1 || a.lent {
			t.Errorf("%d loans for one start; lent: %v", a.loans, a.lent)
		}
	})
}

func TestFeedReportsTheFollowersRefusal(t *testing.T) {
	a, b, vm := copiedPair(t)
	a.run(vm)
	c := b.openCopy(true)
	defer c.Close()
	_, err := c.Seal(9)
	must(t, err)
	ours, theirs := net.Pipe()
	go c.Follow(t.Context(), theirs, 1, nil)
	if err := a.runningLog().Feed(t.Context(), b.self, ours, 0); !errors.Is(err, disklog.ErrSealed) {
		t.Errorf("the feed ends with %v", err)
	}
}

// A crash is a copy of the folder, hard links included, from which a new Manager must start the VM.
func TestCrashWhileDisksChangeRoles(t *testing.T) {
	a, b, vm := copiedPair(t)
	must(t, a.TakeCheckpointWithDisk(t.Context(), vm.ID, "old", ""))
	a.end(t)
	b.end(t)
	ctx := t.Context()
	for name, c := range map[string]struct {
		on   *copyNode
		flow func(*disks.Store) error
	}{
		"become a standby": {a, func(s *disks.Store) error { return s.BecomeStandby(ctx, vm.ID, "olga") }},
		"take over":        {b, func(s *disks.Store) error { _, err := s.LendCopy(ctx, vm.ID, "olga"); return err }},
		"restore": {a, func(s *disks.Store) error {
			_, err := s.LendCopy(ctx, vm.ID, "olga")
			must(t, errors.Join(err, s.RequestRestoreWithDisk(vm.ID, "old", DiskTarget{Incarnation: vm.Incarnation, Pack: vm.Pack})))
			_, err = s.PrepareVolumes(ctx, startOf(vm, "olga"))
			return err
		}},
	} {
		m, err := New(Config{Dir: cloneFolder(t, c.on.r.cfg.Dir), Driver: DriverFake, Logger: testLogger(t)})
		must(t, err)
		var crashes []string
		must(t, eachStep(func() error { return c.flow(m.disks) }, func(int, string) { crashes = append(crashes, cloneFolder(t, m.cfg.Dir)) }))
		for i, dir := range crashes {
			r := fakeRig(t)
			r.cfg.Dir = dir
			n := newCopyNode(t, r, byte(c.on.self.ID))
			n.setRule(nil, true)
			copied := n.openCopy(false)
			if state := copied.State(); !state.Whole || state.Sizes != [2]int64{vmspec.MinDisk, vmspec.MinDisk} {
				t.Fatalf("%s, crash %d: the copy is %+v", name, i, state)
			}
			must(t, copied.Close())
			n.hold(2)
			n.run(vm)
			n.expect("r1", "v1")
			n.stop(vm)
			n.end(t)
		}
	}
}

func cloneFolder(t *testing.T, from string) string {
	to := t.TempDir()
	var seen []os.FileInfo
	var clones []string
	must(t, filepath.Walk(from, func(path string, info os.FileInfo, err error) error {
		clone := filepath.Join(to, strings.TrimPrefix(path, from))
		if err != nil || info.IsDir() {
			return errors.Join(err, os.MkdirAll(clone, 0o700))
		}
		for i, other := range seen {
			if os.SameFile(info, other) {
				return os.Link(clones[i], clone)
			}
		}
		seen, clones = append(seen, info), append(clones, clone)
		return durable.CopyFile(clone, path)
	}))
	return to
}
