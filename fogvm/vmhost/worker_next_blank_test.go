package vmhost

import (
	"context"
	"errors"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// These tests update a VM that has written nothing, beside itself and on a disk of the same name.

// blankVM has no volumes.
func blankVM(r rig, isCopied bool) vmspec.VM {
	vm := r.vm
	vm.Copied, vm.OwnerKey, vm.Pack, vm.DiskBytes, vm.Guest.Hostname = isCopied, "olga", "first", vmspec.MinDisk, "web"
	return vm
}

func releaseOf(vm vmspec.VM) vmspec.VM {
	vm.Pack, vm.Lowers, vm.Restart = "second", []string{"other"}, vm.Restart+1
	return vm
}

// newBlankNode runs a blankVM. change may prepare the rig.
func newBlankNode(t *testing.T, isCopied bool, change func(*rig)) *copyNode {
	r := fakeRig(t)
	r.vm, r.cfg.CheckpointEvery = blankVM(r, isCopied), time.Hour
	if change != nil {
		change(&r)
	}
	n := newCopyNode(t, r, 1)
	t.Cleanup(func() { n.end(t); endFakeVMs(r.cfg.Fake) })
	if isCopied {
		n.found()
	}
	n.run(r.vm)
	return n
}

func endFakeVMs(f *Fake) {
	for f.Kill("web-0", "the test has ended") {
	}
}

func withAndWithoutCopies(t *testing.T, test func(t *testing.T, isCopied bool)) {
	tempInMemory(t)
	t.Run("without copies", func(t *testing.T) { test(t, false) })
	t.Run("with copies", func(t *testing.T) { test(t, true) })
}

// startRelease returns the VM's release once that is ready beside it.
func (n *copyNode) startRelease() (next vmspec.VM, s vmspec.Status) {
	n.t.Helper()
	both, next := n.r.vm, releaseOf(n.r.vm)
	both.Next = &next
	n.sync(n.t, both)
	return next, n.await(n.t, n.r, both.ID, "two ready VMs", func(s vmspec.Status) bool { return ready(s) && s.Next != nil && ready(*s.Next) })
}

func (n *copyNode) runAlone(vm vmspec.VM) vmspec.Status {
	n.t.Helper()
	n.sync(n.t, vm)
	return n.await(n.t, n.r, vm.ID, "one ready VM", func(s vmspec.Status) bool { return s.Next == nil && ready(s) && s.Restart == vm.Restart })
}

// writeRoot writes data that the guest reports at once.
func (n *copyNode) writeRoot(dir, word string) {
	n.t.Helper()
	must(n.t, n.r.cfg.Fake.WriteDisk(dir, "root", 0, []byte(word)))
}

func (n *copyNode) expectRoot(dir, want string) {
	n.t.Helper()
	if got := n.r.read(n.t, dir); got != want {
		n.t.Errorf("the disk of %s has %q, want %q", dir, got, want)
	}
}

func TestBlankVMMakesWayForItsHeir(t *testing.T) {
	withAndWithoutCopies(t, func(t *testing.T, isCopied bool) {
		n := newBlankNode(t, isCopied, nil)
		next, before := n.startRelease()
		n.writeRoot(NextID(next.ID), "heir")
		n.runAlone(next)
		s := n.await(t, n.r, next.ID, "the report of its data", func(s vmspec.Status) bool { return s.Written == codes.WrittenData })
		if !s.StartedAt.Equal(before.Next.StartedAt) || s.Pack != next.Pack {
			t.Errorf("want the next VM, without a restart: %+v", s)
		}
		n.expectRoot(next.ID, "heir")
		if aside, saved := n.AsideDisks(), names(t, n.Manager, next.ID); len(aside)+len(saved) > 0 {
			t.Errorf("of a blank disk, the node has kept %+v and the checkpoints %v", aside, saved)
		}
	})
}

func TestStandbyGetsAllThatTheHeirHasWritten(t *testing.T) {
	tempInMemory(t)
	a, b := newBlankNode(t, true, nil), newCopyNode(t, fakeRig(t), 2)
	t.Cleanup(func() { b.end(t); endFakeVMs(b.r.cfg.Fake) })
	b.follow(a.runningLog())()
	next, _ := a.startRelease()
	a.writeRoot(NextID(next.ID), "before its log")
	a.runAlone(next)
	end := b.follow(a.runningLog())
	a.writeRoot(next.ID, "BEFORE")
	end()
	b.hold(2)
	b.run(next)
	b.expectRoot(next.ID, "BEFORE its log")
}

func TestConnectionsWaitUntilTheOldVMCanWriteNoMore(t *testing.T) {
	withAndWithoutCopies(t, func(t *testing.T, isCopied bool) {
		stops, mayEnd := make(chan struct{}), make(chan struct{})
		end := sync.OnceFunc(func() { close(mayEnd) })
		defer end()
		n := newBlankNode(t, isCopied, func(r *rig) {
			r.cfg.Fake.atEnd = func(string) { close(stops); <-mayEnd }
		})
		next, _ := n.startRelease()
		n.sync(t, next)
		<-stops
		brief, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		if _, err := n.Dial(brief, next.ID, 80); !errors.Is(err, ErrNotRunning) || brief.Err() == nil {
			t.Errorf("while the old VM stops, a connection gets %v; want it to wait", err)
		}
		var conn net.Conn
		var err error
		var hasLog bool
		var dialing sync.WaitGroup
		dialing.Go(func() {
			conn, err = n.Dial(t.Context(), next.ID, 80)
			log, _ := n.RunningLog(t.Context(), next.ID)
			hasLog = log != nil
		})
		end()
		dialing.Wait()
		must(t, err)
		defer conn.Close()
		if !echoes(conn) || hasLog != isCopied {
			t.Errorf("want a connection that works, to a VM whose disk has a log if it is copied; it has one: %v", hasLog)
		}
	})
}

func TestFirstDataOfTheOldVMDropsTheHeir(t *testing.T) {
	for name, write := range map[string]func(n *copyNode){
		"reported": func(n *copyNode) {
			n.writeRoot("web-0", "order")
			n.await(n.t, n.r, "web-0", "known to have data", func(s vmspec.Status) bool { return s.Written == codes.WrittenData })
		},
		"found at its stop": func(n *copyNode) { n.r.write(n.t, "web-0", "order") },
		"killed before its report": func(n *copyNode) {
			n.r.write(n.t, "web-0", "order")
			n.end(n.t)
			n.crashUnreported()
			n.managed = n.r.manage(n.t)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutCopies(t, func(t *testing.T, isCopied bool) {
				n := newBlankNode(t, isCopied, nil)
				next, before := n.startRelease()
				write(n)
				if s := n.runAlone(next); s.StartedAt.Equal(before.Next.StartedAt) || s.Pack != next.Pack {
					t.Errorf("want a new start of the release: %+v", s)
				}
				n.expectRoot(next.ID, "order")
				n.expectReleaseCheckpoint("order")
				if aside := n.AsideDisks(); len(aside) > 0 {
					t.Errorf("the blank disk of the heir was set aside: %+v", aside)
				}
			})
		})
	}
}

func TestDiskOfADroppedNextVMNeverPassesForTheReplicas(t *testing.T) {
	for name, drop := range map[string]func(n *copyNode){
		"its release is given up": func(n *copyNode) { n.runAlone(n.r.vm) },
		"the replica leaves":      (*copyNode).leave,
	} {
		for _, slow := range []string{"first", "second"} {
			t.Run(name+", and the "+slow+" pack stops slowly", func(t *testing.T) {
				t.Parallel()
				n := newBlankNode(t, false, func(r *rig) {
					r.cfg.Fake.Script = func(vm vmspec.VM) FakeRun {
						return map[string]FakeRun{slow: {StopAfter: 100 * time.Millisecond}}[vm.Pack]
					}
				})
				n.startRelease()
				n.writeRoot("web-0", "order")
				n.writeRoot(NextID("web-0"), "trial")
				drop(n)
				n.runAlone(n.r.vm)
				n.expectRoot("web-0", "order")
				if aside := n.AsideDisks(); len(aside) != 1 || !strings.HasPrefix(aside[0].Incarnation, "old-") || aside[0].Pack != "second" {
					t.Errorf("want the next VM's data under a new name: %+v", aside)
				}
			})
		}
	}
}

func TestHeirOutlastsAWaitForTheCopy(t *testing.T) {
	n := newBlankNode(t, true, nil)
	next, before := n.startRelease()
	n.setRule(nil, true)
	n.sync(t, next)
	if s := n.await(t, n.r, next.ID, "waiting", awaitsCopy); s.Next == nil || !s.Next.Serves {
		t.Fatalf("the next VM is no longer the heir: %+v", s.Next)
	}
	n.hold(2)
	if s := n.runAlone(next); !s.StartedAt.Equal(before.Next.StartedAt) {
		t.Errorf("want the next VM, without a restart: %+v", s)
	}
}

// The plan would otherwise report a replica that is not ready, and the ingress would hold its requests.
func TestHeirServesUntilTheSwitchIsComplete(t *testing.T) {
	var n *copyNode
	during := make(chan vmspec.Status, 1)
	n = newBlankNode(t, true, func(r *rig) {
		r.cfg.Fake.fault = func(op, id string) error {
			if op == shimwire.OpBeginLog {
				s, _ := n.status(id)
				during <- s
			}
			return nil
		}
	})
	next, _ := n.startRelease()
	n.runAlone(next)
	if s := <-during; s.Next == nil || !s.Next.Serves {
		t.Errorf("while its log begins, the next VM has the status %+v", s.Next)
	}
}

func TestHeirThatCannotBeginItsLogRestartsWithOne(t *testing.T) {
	n := newBlankNode(t, true, func(r *rig) {
		r.cfg.Fake.fault = func(op, _ string) error { return map[string]error{shimwire.OpBeginLog: errors.New("no")}[op] }
	})
	next, before := n.startRelease()
	n.writeRoot(NextID(next.ID), "heir")
	if s := n.runAlone(next); s.StartedAt.Equal(before.Next.StartedAt) {
		t.Errorf("the heir runs without a log: %+v", s)
	}
	n.runningLog()
	n.expectRoot(next.ID, "heir")
}

// The host loses its power at each step. The replica then has the old VM's data if there is any, or else the heir's.
func TestCrashAtEachStepOfTheSwitch(t *testing.T) {
	for want, oldHasData := range map[string]bool{"heir": false, "order": true} {
		t.Run(want, func(t *testing.T) {
			withAndWithoutCopies(t, func(t *testing.T, isCopied bool) {
				n := newBlankNode(t, isCopied, nil)
				next, _ := n.startRelease()
				n.writeRoot(NextID(next.ID), "heir")
				if oldHasData {
					n.r.write(t, next.ID, "order")
				}
				crashes := n.crashAtEachStep(next)
				hasSwitched := false
				for i, dir := range crashes {
					again := n.rebootFrom(dir)
					again.runAlone(next)
					got := again.r.read(t, next.ID)
					// Without the old VM's last word, the replica stays on its disk.
					if hasSwitched = hasSwitched || got == want; got != want && (oldHasData || hasSwitched || got != "") {
						t.Errorf("after crash %d of %d, the disk has %q, want %q", i, len(crashes), got, want)
					}
					if log, _ := again.RunningLog(t.Context(), next.ID); (log != nil) != isCopied {
						t.Errorf("after crash %d, the VM has the log %v", i, log)
					}
					again.end(t)
					endFakeVMs(again.r.cfg.Fake)
				}
				if !hasSwitched || len(crashes) < 5 {
					t.Errorf("none of %d crashes has left %q", len(crashes), want)
				}
			})
		})
	}
}

// Only formd ends, so both VMs go on. It may have stopped the old one, removed its folder, or renamed the heir's.
func TestAnotherManagerFinishesTheSwitchOfABlankVM(t *testing.T) {
	steps := []func(n *copyNode) error{
		func(*copyNode) error { return nil },
		func(n *copyNode) error { return n.workers["web-0"].stopAndBorrow(n.t.Context(), n.r.vm) },
		func(n *copyNode) error { return n.disks.RemoveDir(n.workers["web-0"].dir) },
		func(n *copyNode) error { return os.Rename(NextID(n.workers["web-0"].dir), n.workers["web-0"].dir) },
	}
	withAndWithoutCopies(t, func(t *testing.T, isCopied bool) {
		for done := range steps {
			n := newBlankNode(t, isCopied, nil)
			next, before := n.startRelease()
			n.writeRoot(NextID(next.ID), "heir")
			n.end(t)
			for _, step := range steps[:done+1] {
				must(t, step(n))
			}
			n.managed = n.r.manage(t)
			n.sync(t, next)
			if isCopied {
				testwait.Until(t, n.r.patience, "the release runs with a log", func() bool {
					s, _ := n.status(next.ID)
					log, _ := n.RunningLog(t.Context(), next.ID)
					return s.Restart == next.Restart && log != nil
				})
			}
			mayRestart := isCopied && done == len(steps)-1
			if s := n.runAlone(next); !mayRestart && !s.StartedAt.Equal(before.Next.StartedAt) {
				t.Errorf("after step %d, want the next VM, without a restart: %+v", done, s)
			}
			n.expectRoot(next.ID, "heir")
		}
	})
}
