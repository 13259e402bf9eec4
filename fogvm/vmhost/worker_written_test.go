package vmhost

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store/run"
)

// crashUnreported kills the replica's VM, whose guest has last said that it has written nothing. No Manager may run.
func (n *copyNode) crashUnreported() {
	v, err := n.r.cfg.Fake.findRunning("web-0")
	must(n.t, err)
	v.terminate("crash")
	must(n.t, durable.WriteJSON(filepath.Join(v.dir, rundir.StateFile), vmspec.Status{Written: codes.WrittenNothing}))
}

// crashAtEachStep ends the Manager, takes its workers to the desired VMs, and returns the folders that a power cut at
// each step would leave.
func (n *copyNode) crashAtEachStep(desired ...vmspec.VM) (crashes []string) {
	n.end(n.t)
	n.sync(n.t, desired...)
	must(n.t, eachStep(func() error {
		for range 2 { // a replica's workers wait for each other
			for _, w := range n.allWorkers() {
				if gone, _, err := w.reconcileStep(n.t.Context()); err != nil {
					return err
				} else if gone {
					n.retireWorker(w)
				}
			}
		}
		return nil
	}, func(int, string) { crashes = append(crashes, cloneFolder(n.t, n.cfg.Dir)) }))
	return crashes
}

// rebootFrom returns the node with another folder, and without VMs. It holds its copy in a new epoch.
func (n *copyNode) rebootFrom(dir string) *copyNode {
	r := n.r
	r.cfg.Dir, r.cfg.Fake = dir, &Fake{}
	again := newCopyNode(n.t, r, byte(n.self.ID))
	if again.disks.HasCopy(r.vm.ID) {
		again.hold(2)
	}
	return again
}

// expectRestored returns the VM to a checkpoint, and checks its disk.
func (n *copyNode) expectRestored(vm vmspec.VM, checkpoint, want string) {
	n.t.Helper()
	n.writeRoot(vm.ID, "later, and longer")
	must(n.t, n.RequestRestoreWithDisk(vm.ID, checkpoint, DiskTarget{Incarnation: vm.Incarnation, Pack: vm.Pack}))
	vm.Restart++
	n.runAlone(vm)
	n.expectRoot(vm.ID, want)
}

// expectReleaseCheckpoint checks the disk in the last checkpoint of the first pack, while the second runs.
func (n *copyNode) expectReleaseCheckpoint(want string) {
	n.t.Helper()
	list, err := n.Checkpoints("web-0")
	if err != nil || len(list) == 0 || list[len(list)-1].Auto != AutoRelease || list[len(list)-1].Pack != "first" {
		n.t.Fatalf("checkpoints: %+v, %v", list, err)
	}
	n.expectRestored(releaseOf(n.r.vm), list[len(list)-1].Name, want)
}

func TestWrittenOfAVMThatHasEnded(t *testing.T) {
	said := func(level codes.Written, isLast bool) string {
		return `{"written": "` + string(level) + `", "has_written_all": ` + map[bool]string{true: "true", false: "false"}[isLast] + `}`
	}
	for name, c := range map[string]struct {
		state    string // "": no file
		neverRan bool
		settings run.Settings
		want     codes.Written
	}{
		"its last word is nothing":       {state: said(codes.WrittenNothing, true), want: codes.WrittenNothing},
		"its last word is start-up":      {state: said(codes.WrittenAtStartUp, true), want: codes.WrittenAtStartUp},
		"killed after nothing":           {state: said(codes.WrittenNothing, false), want: codes.WrittenData},
		"killed after start-up":          {state: said(codes.WrittenAtStartUp, false), want: codes.WrittenData},
		"its guest could not tell":       {state: said("", true), want: codes.WrittenData},
		"bac285a6 has run it":            {state: `{"phase": "stopped"}`, want: codes.WrittenData},
		"a power cut has taken the file": {want: codes.WrittenData},
		"a power cut has cut the file":   {state: `{"written": "noth`, want: codes.WrittenData},
		"killed while it booted":         {state: said(codes.WrittenNothing, false), neverRan: true},
		"data before it was ready":       {state: said(codes.WrittenData, false), neverRan: true, want: codes.WrittenData},
		"ephemeral":                      {settings: run.Settings{Ephemeral: []string{run.WholeDisk}}, want: codes.WrittenNothing},
		"locked":                         {settings: run.Settings{Confidential: run.ConfidentialLocked}, want: codes.WrittenNothing},
	} {
		t.Run(name, func(t *testing.T) {
			r := small(t)
			r.vm.Guest.Settings = c.settings
			dir := filepath.Join(r.cfg.Dir, r.vm.ID)
			must(t, errors.Join(os.Mkdir(dir, 0o700), fakeDisk(filepath.Join(dir, rundir.DiskFile), vmspec.MinDisk), durable.WriteJSON(filepath.Join(dir, rundir.SpecFile), map[string]vmspec.VM{"vm": r.vm})))
			if c.state != "" {
				must(t, os.WriteFile(filepath.Join(dir, rundir.StateFile), []byte(c.state), 0o600))
			}
			if !c.neverRan {
				must(t, disks.MarkData(dir))
			}
			if s, _ := r.manage(t).status(r.vm.ID); s.Written != c.want || s.HasData != (c.want != "") {
				t.Errorf("Written is %q and HasData is %v; want %q", s.Written, s.HasData, c.want)
			}
		})
	}
}

func TestGuestThatRunsWithoutAWordCountsAsHavingData(t *testing.T) {
	n := newBlankNode(t, false, nil)
	n.end(t)
	w := n.workers["web-0"]
	for _, step := range []struct {
		report vmspec.Status
		want   codes.Written
	}{
		{vmspec.Status{Phase: vmspec.Launching}, codes.WrittenNothing},
		{vmspec.Status{Phase: vmspec.Running, Ready: true}, codes.WrittenData},
		{vmspec.Status{Phase: vmspec.Running, Ready: true, Written: codes.WrittenNothing}, codes.WrittenNothing},
		{vmspec.Status{Phase: vmspec.Unhealthy, AgentAt: time.Now().Add(-steadyRun)}, codes.WrittenData},
	} {
		w.applyStatus(step.report)
		if w.currentStatus().Written != step.want {
			t.Errorf("after %s, Written is %q; want %q", step.report.Phase, w.currentStatus().Written, step.want)
		}
	}
}

func TestCheckpointOfAReleaseHasTheDisksLastWrites(t *testing.T) {
	for name, c := range map[string]struct {
		hasVolumes, hadData, isStopped bool
		fault                          string
	}{
		"running":                         {hadData: true},
		"running with volumes":            {hadData: true, hasVolumes: true},
		"stopped":                         {hadData: true, isStopped: true},
		"its shim fails to copy":          {hadData: true, fault: "last-copy"},
		"first data at its stop":          {},
		"first data at its stop, volumes": {hasVolumes: true},
	} {
		t.Run(name, func(t *testing.T) {
			tempInMemory(t)
			hasEnded := false
			n := newBlankNode(t, false, func(r *rig) {
				if c.hasVolumes {
					r.vm = withVolume(r.vm, vmspec.MinDisk)
				}
				r.cfg.Fake.fault = func(op, _ string) error { return map[string]error{c.fault: errors.New("unknown")}[op] }
				r.cfg.Fake.atEnd = func(id string) {
					if !hasEnded {
						r.write(t, id, "last words")
					}
					hasEnded = true
				}
			})
			if c.hadData {
				n.writeRoot("web-0", "early")
				n.await(t, n.r, "web-0", "known to have data", func(s vmspec.Status) bool { return s.Written == codes.WrittenData })
			}
			if c.isStopped {
				n.stop(n.r.vm)
			}
			n.runAlone(releaseOf(n.r.vm))
			n.expectRoot("web-0", "last words")
			if all := names(t, n.Manager, "web-0"); c.hadData && len(all) != 1 {
				t.Errorf("want one checkpoint: %v", all)
			}
			n.expectReleaseCheckpoint("last words")
		})
	}
}

func TestHourlyCheckpointsIncludeADiskWithData(t *testing.T) {
	n := newBlankNode(t, false, nil)
	hours := 0
	afterAnHour := func() []string {
		hours++
		now := time.Now().Add(time.Duration(hours) * 61 * time.Minute)
		n.now.Store(func() time.Time { return now })
		n.disks.TakeDueCheckpoints(t.Context())
		return names(t, n.Manager, "web-0")
	}
	if all := afterAnHour(); len(all) != 0 {
		t.Errorf("a blank disk has the checkpoints %v", all)
	}
	n.writeRoot("web-0", "order")
	n.await(t, n.r, "web-0", "known to have data", func(s vmspec.Status) bool { return s.Written == codes.WrittenData })
	first := afterAnHour()
	if again := afterAnHour(); len(first) != 1 || !slices.Equal(first, again) {
		t.Fatalf("want one checkpoint, also after an hour without a write: %v, then %v", first, again)
	}
	n.writeRoot("web-0", "ORDER")
	if all := afterAnHour(); len(all) != 2 {
		t.Errorf("after another write, the checkpoints are %v", all)
	}
	n.expectRestored(n.r.vm, first[0], "order")
}

// markDeleted tells the node which instances are deleted.
func (n *copyNode) markDeleted(ids ...string) {
	n.SetDeletedFunc(func(id, owner string) bool { return slices.Contains(ids, id) && owner == "olga" })
}

// endDeleted lets the node finish with its deleted instances, and returns what they have left.
func (n *copyNode) endDeleted() (left []UnusedVolumes) {
	n.t.Helper()
	n.leave()
	n.setRule(nil, false)
	testwait.Until(n.t, n.r.patience, "nothing stops any more", func() bool {
		var err error
		left, err = n.DeletedVolumes("olga")
		return err == nil && !slices.ContainsFunc(left, func(v UnusedVolumes) bool { return v.IsStopping })
	})
	return slices.DeleteFunc(left, func(v UnusedVolumes) bool { return v.OnlyCheckpoints })
}

// restoreDeleted runs a new instance with what a deleted one has left.
func (n *copyNode) restoreDeleted(from vmspec.VM, id string) vmspec.VM {
	n.t.Helper()
	vm := from
	vm.ID, vm.Restore, vm.Incarnation, vm.Copied = id, from.ID, "of-"+id, false
	must(n.t, n.TransferVolumes(from.ID, id, "olga"))
	n.run(vm)
	return vm
}

func (n *copyNode) expectKeptDisk(left []UnusedVolumes, id string) {
	n.t.Helper()
	if len(left) != 1 || left[0].VM != id || left[0].DiskBytes != vmspec.MinDisk || left[0].Used == 0 || left[0].Name != "web" || left[0].Pack != "first" {
		n.t.Fatalf("want the disk of %s: %+v", id, left)
	}
}

func TestDiskOfADeletedInstanceComesBack(t *testing.T) {
	for name, c := range map[string]struct {
		hasVolumes bool
		write      func(n *copyNode)
	}{
		"alone":             {false, func(n *copyNode) { n.writeRoot("web-0", "order") }},
		"with volumes":      {true, func(n *copyNode) { n.write("order", "v1") }},
		"found at its stop": {false, func(n *copyNode) { n.r.write(n.t, "web-0", "order") }},
		"killed before its report": {false, func(n *copyNode) {
			n.r.write(n.t, "web-0", "order")
			n.end(n.t)
			n.crashUnreported()
			n.managed = n.r.manage(n.t)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutCopies(t, func(t *testing.T, isCopied bool) {
				n := newBlankNode(t, isCopied, func(r *rig) {
					if c.hasVolumes {
						r.vm = withVolume(r.vm, vmspec.MinDisk)
					}
				})
				c.write(n)
				n.markDeleted("web-0")
				if left, err := n.DeletedVolumes("olga"); err != nil || len(left) != 1 || !left[0].IsStopping {
					t.Errorf("while its VM is here, the node lists %+v: %v", left, err)
				}
				n.leave()
				if isCopied && !errors.Is(n.TransferVolumes("web-0", "new-0", "olga"), ErrNoVolumes) {
					t.Fatal("the volumes can pass to another VM before the disk has joined them")
				}
				n.expectKeptDisk(n.endDeleted(), "web-0")
				if left, err := n.DeletedVolumes("otto"); err != nil || len(left) > 0 {
					t.Errorf("another owner sees %+v: %v", left, err)
				}
				n.restoreDeleted(n.r.vm, "new-0")
				n.expectRoot("new-0", "order")
				if got, err := n.r.cfg.Fake.ReadDisk("new-0", "volumes", 0, 2); c.hasVolumes && string(got) != "v1" {
					t.Errorf("the volumes have %q: %v", got, err)
				}
				if left, err := n.DeletedVolumes("olga"); err != nil || len(left) > 0 {
					t.Errorf("after the restore, the node still lists %+v: %v", left, err)
				}
			})
		})
	}
}

func TestBlankDiskOfADeletedInstanceGoesAtOnce(t *testing.T) {
	withAndWithoutCopies(t, func(t *testing.T, isCopied bool) {
		n := newBlankNode(t, isCopied, nil)
		n.markDeleted("web-0")
		if left := n.endDeleted(); len(left)+len(n.AsideDisks()) > 0 {
			t.Errorf("left: %+v, and set aside: %+v", left, n.AsideDisks())
		}
	})
}

func TestStandbyKeepsTheDiskOfADeletedInstanceIfItHasData(t *testing.T) {
	tempInMemory(t)
	for _, word := range []string{"", "order"} {
		a, b := newBlankNode(t, true, nil), newCopyNode(t, fakeRig(t), 2)
		end := b.follow(a.runningLog())
		if word != "" {
			a.writeRoot("web-0", word)
		}
		testwait.Until(t, a.r.patience, "the log has the present label", func() (has bool) {
			label, err := disks.LabelOf(filepath.Join(a.r.cfg.Dir, "web-0"))
			w, _ := a.findWorker("web-0")
			must(t, errors.Join(err, w.runInLoop(t.Context(), func(context.Context) error { has = slices.Equal(w.label, label); return nil })))
			return has
		})
		end()
		b.markDeleted("web-0")
		left := b.endDeleted()
		if word == "" {
			if len(left) > 0 {
				t.Errorf("of a blank disk, the standby has kept %+v", left)
			}
			continue
		}
		b.expectKeptDisk(left, "web-0")
		if !left[0].Standby {
			t.Error("the disk is not listed as a standby's")
		}
		b.restoreDeleted(a.r.vm, "new-0")
		b.expectRoot("new-0", word)
	}
}

// A restored instance that is deleted again gets a week of its own.
func TestDiskOfADeletedInstanceExpiresAfterItsWeek(t *testing.T) {
	n := newBlankNode(t, false, nil)
	n.writeRoot("web-0", "order")
	now := time.Now()
	keptAfter := func(d time.Duration) int {
		must(t, n.disks.Tidy())
		now = now.Add(d)
		at := now
		n.now.Store(func() time.Time { return at })
		must(t, n.disks.Tidy())
		return len(n.UnusedVolumes())
	}
	n.markDeleted("web-0")
	n.endDeleted()
	if keptAfter(AsideRetention-time.Hour) != 1 {
		t.Fatal("the disk has gone before its week was over")
	}
	n.restoreDeleted(n.r.vm, "new-0")
	n.markDeleted("web-0", "new-0")
	n.expectKeptDisk(n.endDeleted(), "new-0")
	if keptAfter(AsideRetention-time.Hour) != 1 {
		t.Fatal("the disk has gone with the week of the first deletion")
	}
	if keptAfter(2*time.Hour) != 0 {
		t.Error("the disk has outlived its week")
	}
	n.expectNoDisks()
}

func (n *copyNode) expectNoDisks() {
	n.t.Helper()
	must(n.t, filepath.WalkDir(n.cfg.Dir, func(path string, _ os.DirEntry, err error) error {
		if strings.HasSuffix(path, ".raw") {
			n.t.Errorf("%s is left", path)
		}
		return err
	}))
}

func TestErasingWaitsForTheDiskOfADeletedInstance(t *testing.T) {
	withAndWithoutCopies(t, func(t *testing.T, isCopied bool) {
		n := newBlankNode(t, isCopied, nil)
		n.writeRoot("web-0", "order")
		n.markDeleted("web-0")
		if err := n.EraseVolumes(t.Context(), "web-0", "otto"); !errors.Is(err, ErrNoVolumes) {
			t.Errorf("another owner gets %v", err)
		}
		erased := make(chan error, 1)
		go func() { erased <- n.EraseVolumes(t.Context(), "web-0", "olga") }()
		n.endDeleted()
		must(t, <-erased)
		n.end(t)
		n.expectNoDisks()
	})
}

func TestCrashAtEachStepOfADeletionAndItsRestore(t *testing.T) {
	withAndWithoutCopies(t, func(t *testing.T, isCopied bool) {
		n := newBlankNode(t, isCopied, nil)
		n.writeRoot("web-0", "order")
		n.markDeleted("web-0")
		crashes := n.crashAtEachStep()
		if isCopied {
			must(t, eachStep(func() error { return n.RemoveCopy("web-0", true) }, func(int, string) { crashes = append(crashes, cloneFolder(t, n.cfg.Dir)) }))
		}
		for _, dir := range crashes {
			again := n.rebootFrom(dir)
			again.markDeleted("web-0")
			again.expectKeptDisk(again.endDeleted(), "web-0")
			again.restoreDeleted(n.r.vm, "new-0")
			again.expectRoot("new-0", "order")
			again.end(t)
		}
		restored := n.r.vm
		restored.ID, restored.Restore, restored.Copied = "new-0", "web-0", false
		n.setRule(nil, false)
		must(t, n.TransferVolumes("web-0", "new-0", "olga"))
		for _, dir := range n.crashAtEachStep(restored) {
			again := n.rebootFrom(dir)
			again.markDeleted("web-0")
			again.run(restored)
			again.expectRoot("new-0", "order")
			again.end(t)
		}
	})
}
