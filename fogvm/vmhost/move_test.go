package vmhost

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/formthefog/formation/fogvm/copies"
	"github.com/formthefog/formation/fogvm/copies/livemove"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/movewire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// fakeMoves is a moveSwarm of three nodes, whose VM has written to both disks.
type fakeMoves struct {
	*moveSwarm
	a, b, c *moveNode
	rows    string
}

func newFakeMoves(t *testing.T, change func(source, target *rig)) *fakeMoves {
	t.Parallel()
	return startFakeMoves(t, change)
}

func startFakeMoves(t *testing.T, change func(source, target *rig)) *fakeMoves {
	rigs := []rig{fakeRig(t), fakeRig(t), fakeRig(t)}
	if change != nil {
		change(&rigs[0], &rigs[1])
	}
	s := newMoveSwarm(t, copiedVM(rigs[0]), rigs...)
	f := &fakeMoves{moveSwarm: s, a: s.nodes[0], b: s.nodes[1], c: s.nodes[2]}
	f.check(f.a)
	return f
}

// check returns the memory of the only VM, which must be on n, have all rows and accept another.
func (f *fakeMoves) check(n *moveNode) string {
	f.t.Helper()
	fake := n.r.cfg.Fake
	memory, err := fake.Memory(f.vm.ID)
	must(f.t, err)
	for _, o := range f.nodes {
		if _, err := o.r.cfg.Fake.Memory(f.vm.ID); o != n && err == nil {
			f.t.Fatal("two nodes run the VM")
		}
	}
	for _, disk := range []string{"root", "volumes"} {
		if got, err := fake.ReadDisk(f.vm.ID, disk, 0, len(f.rows)); err != nil || string(got) != f.rows {
			f.t.Fatalf("%s has %q, want %q: %v", disk, got, f.rows, err)
		}
		must(f.t, fake.WriteDisk(f.vm.ID, disk, int64(len(f.rows)), []byte("row;")))
	}
	f.rows += "row;"
	return memory
}

func (f *fakeMoves) moveLive(from, to *moveNode) {
	f.t.Helper()
	before := f.check(from)
	if holder, result := f.tryMove(from, to); holder != to || result != (copies.Move{State: copies.MoveHandedOver}) {
		f.t.Fatalf("the move has ended with %+v", result)
	}
	if f.check(to) != before {
		f.t.Fatal("the VM has lost its memory")
	}
}

func TestVMMovesWithItsMemory(t *testing.T) {
	f := newFakeMoves(t, nil)
	f.moveLive(f.a, f.b)
	f.moveLive(f.b, f.c)
	f.moveLive(f.c, f.a)
}

func TestVMMovesLiveToANodeWhoseQEMUStartsSlowly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := startFakeMoves(t, func(source, target *rig) {
			source.patience = 2 * livemove.StartLimit
			target.cfg.Fake.fault = func(op, _ string) error {
				if op == "describe-machine" {
					time.Sleep(livemove.StartLimit - time.Second)
				}
				return nil
			}
		})
		f.moveLive(f.a, f.b)
	})
}

// The second try is what failed in lxc/incus#2517 and #4054.
func TestMoveSurvivesAFaultAtEachStep(t *testing.T) {
	t.Parallel()
	faults := map[string]func(*fakeMoves){
		"the stream breaks":           func(f *fakeMoves) { f.breakStreams() },
		"the source's formd restarts": func(f *fakeMoves) { f.a.interrupt(); f.breakStreams() },
		"the target's formd restarts": func(f *fakeMoves) { f.b.interrupt(); f.breakStreams() },
	}
	for _, step := range []string{"offered", "loaded", "frozen", "discarded", "resumed"} {
		for name, fault := range faults {
			t.Run(step+"/"+name, func(t *testing.T) {
				f := newFakeMoves(t, nil)
				before := f.check(f.a)
				f.failAt(step, func() { fault(f) })
				holder, result := f.tryMove(f.a, f.b) // the source must not need a target that is down
				if len(f.faults) > 0 {
					t.Fatalf("the move has ended before the fault: %+v", result)
				}
				// Once the VM has resumed, its memory survives if the voters hear of the new holder in time.
				if kept := f.check(holder) == before; kept == (step == "discarded") && step != "resumed" {
					t.Errorf("the VM has kept its memory: %v; the move: %+v", kept, result)
				}
				if f.b.currentService() == nil {
					f.b.stopFormd()
					f.b.start()
					f.b.plan(copies.Want{})
					holder.awaitHolding()
				}
				f.moveLive(holder, map[*moveNode]*moveNode{f.a: f.b, f.b: f.a}[holder])
			})
		}
	}
}

func TestTargetFetchesTheWritesThatItLacks(t *testing.T) {
	f := newFakeMoves(t, nil)
	before := f.check(f.a)
	f.mu.Lock()
	feeds := f.conns
	f.mu.Unlock()
	f.failAt("offered", func() {
		f.setNoRoute(func(from, to *moveNode) bool { return from == f.a && to == f.b })
		for _, c := range feeds {
			c.Close()
		}
		if err := f.a.r.cfg.Fake.WriteDisk(f.vm.ID, "volumes", 4096, []byte("late")); err != nil {
			t.Error(err)
		}
	})
	if holder, result := f.tryMove(f.a, f.b); holder != f.b || f.check(f.b) != before {
		t.Fatalf("the move was not live: %+v", result)
	}
	if got, err := f.b.r.cfg.Fake.ReadDisk(f.vm.ID, "volumes", 4096, 4); string(got) != "late" {
		t.Errorf("the target has %q: %v", got, err)
	}
}

func TestSourceResumesIfTheTargetHearsNoVoter(t *testing.T) {
	f := newFakeMoves(t, nil)
	before := f.check(f.a)
	f.failAt("loaded", func() { f.setNoRoute(func(from, _ *moveNode) bool { return from == f.b }) })
	if holder, result := f.tryMove(f.a, f.b); holder != f.a || !strings.Contains(result.Reason, "voters") || f.check(f.a) != before {
		t.Fatalf("the move has ended with %+v", result)
	}
	f.setNoRoute(nil)
	f.moveLive(f.a, f.b)
}

func TestFrozenVMWaitsForSilentVoters(t *testing.T) {
	f := newFakeMoves(t, nil)
	before := f.check(f.a)
	f.failAt("frozen", func() { f.b.interrupt(); f.c.interrupt(); f.breakStreams() })
	leave := f.a.hold()
	leave.MoveTo = f.b.key
	f.b.plan(copies.Want{MoveFrom: f.a.key})
	f.a.plan(leave)
	testwait.Until(t, movewire.Patience, "the source lacks a majority", func() bool { return f.a.copyStatus().NeedsOwner })
	if _, err := f.a.r.cfg.Fake.Memory(f.vm.ID); err == nil {
		t.Fatal("the VM runs, although the target may have taken over")
	}
	f.c.stopFormd()
	f.c.start()
	f.c.plan(copies.Want{})
	f.a.awaitHolding()
	if f.check(f.a) != before {
		t.Error("the VM has lost its memory")
	}
}

func TestRefusedMoveLeavesTheVMRunning(t *testing.T) {
	t.Parallel()
	failAt := func(r *rig, step string) {
		r.cfg.Fake.fault = func(op, _ string) error { return map[string]error{step: errors.New("QEMU has crashed")}[op] }
	}
	for want, change := range map[copies.Move]func(source, target *rig){
		{State: copies.MoveImpossible, Reason: "different processors"}:   func(_, target *rig) { target.cfg.Fake.Processor = "other" },
		{State: copies.MoveImpossible, Reason: "bridge"}:                 func(_, target *rig) { target.cfg.Bridge = &Bridge{} },
		{State: copies.MoveFailed, Reason: "not sent: QEMU has crashed"}: func(source, _ *rig) { failAt(source, "save-memory") },
		{State: copies.MoveFailed, Reason: "QEMU has crashed"}:           func(_, target *rig) { failAt(target, "load-memory") },
	} {
		t.Run(want.Reason, func(t *testing.T) {
			f := newFakeMoves(t, change)
			before, epoch := f.check(f.a), f.a.copyStatus().Record.Epoch
			if _, got := f.tryMove(f.a, f.b); got.State != want.State || !strings.Contains(got.Reason, want.Reason) {
				t.Errorf("the move has ended with %+v, want %+v", got, want)
			}
			if f.check(f.a) != before || f.a.copyStatus().Record.Epoch != epoch {
				t.Error("the move has disturbed the VM")
			}
		})
	}
}

func TestTargetBootsIfTheVMCannotResume(t *testing.T) {
	f := newFakeMoves(t, func(_, target *rig) {
		target.cfg.Fake.fault = func(op, _ string) error { return map[string]error{"adopt-run-dir": errors.New("no space")}[op] }
	})
	if _, got := f.tryMove(f.a, f.b); got != (copies.Move{State: copies.MoveHandedOver, Reason: "no space"}) {
		t.Errorf("the move has ended with %+v", got)
	}
	f.check(f.b)
}

func FuzzOffer(f *testing.F) {
	vm := vmspec.VM{Incarnation: "1", VCPU: 1, MemoryBytes: 512 << 20, Lowers: []string{"/store/l"}}
	for _, kind := range []string{"pc-q35-7.2", "pc-q35-7.2,firmware=/etc/shadow"} {
		data, err := json.Marshal(offerOf(vm, vmspec.Machine{Type: kind, Accel: "tcg", Disks: logged.Sizes{vmspec.MinDisk}}))
		must(f, err)
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		o, err := parseOffer(data, vm, "tcg")
		if err != nil && livemove.KindOf(err) != livemove.Impossible || err == nil && (strings.ContainsAny(o.Machine.Type, ",= ") || o.MemoryBytes != vm.MemoryBytes) {
			t.Errorf("%+v: %v", o, err)
		}
	})
}
