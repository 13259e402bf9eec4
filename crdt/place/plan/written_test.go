package plan_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/internal/codes"
)

// withWritten runs db without volumes or copies. Its present VMs have written this much.
func withWritten(nodes, replicas int, written codes.Written) *plantest.Cluster {
	c := plantest.NewCluster(nodes)
	c.Tick, c.Hysteresis = time.Second, 20*time.Second
	for _, n := range c.Nodes {
		n.Reg.Labels = map[string]string{nodelabel.Disks: nodelabel.DisksKept, nodelabel.Volumes: nodelabel.VolumesKept, nodelabel.Copies: nodelabel.CopiesKept}
	}
	c.Ship("db", replicas, "p")
	c.Run(time.Minute)
	for _, n := range c.Nodes {
		for _, vm := range n.Vms {
			vm.Report = func(s *plan.VMStatus) { s.Written = written }
		}
	}
	c.Run(2 * time.Second)
	return c
}

func TestOnlyDataKeepsAReplicaWithoutCopiesOnItsNode(t *testing.T) {
	for name, k := range map[string]struct {
		replicas int
		happen   func(c *plantest.Cluster, home *plantest.SimNode)
		says     func(c *plantest.Cluster, home *plantest.SimNode) string // if it stays
		want     string
	}{
		"death": {1, func(c *plantest.Cluster, home *plantest.SimNode) { c.Kill(home.ID, true) }, func(c *plantest.Cluster, home *plantest.SimNode) string {
			return c.Explain(3-home.ID, "db")
		}, "which has its data"},
		"drain": {1, func(_ *plantest.Cluster, home *plantest.SimNode) { home.Reg.Draining = true }, func(_ *plantest.Cluster, home *plantest.SimNode) string {
			return home.Claims[plantest.Db0].Reason
		}, plan.ReasonDrainingData},
		"ordered move": {1, func(c *plantest.Cluster, _ *plantest.SimNode) {
			c.Change("db", "is moved", func(s *appspec.Spec) { s.Moves = map[int]appspec.Move{0: {ID: "m"}} })
		}, func(_ *plantest.Cluster, home *plantest.SimNode) string {
			return home.Claims[plantest.Db0].Move.Failed
		}, "the data on its disk has no copies"},
		"rebalancing": {replicas: 2, happen: func(c *plantest.Cluster, home *plantest.SimNode) {
			for id := 3; id <= 8; id++ {
				c.Add(id).Reg.Labels = home.Reg.Labels
			}
		}},
	} {
		for _, written := range []codes.Written{codes.WrittenNothing, codes.WrittenAtStartUp, codes.WrittenData} {
			t.Run(name+" with "+string(written), func(t *testing.T) {
				c := withWritten(2, k.replicas, written)
				before := serving(c, "db")
				home := c.Node(before[0])
				k.happen(c, home)
				c.Run(5 * time.Minute)
				if written == codes.WrittenData && k.says != nil && !strings.Contains(k.says(c, home), k.want) {
					t.Errorf("the owner reads %q, want %q", k.says(c, home), k.want)
				}
				if written == codes.WrittenData && !home.Up {
					if got := serving(c, "db"); got[0] != 0 || !c.World(c.Node(3 - home.ID)).AwaitedNodes()[home.Key] {
						t.Errorf("the replica does not wait for its node: %v", got)
					}
					c.Start(home.ID)
					c.Run(time.Minute)
				}
				if got := serving(c, "db"); slices.Contains(got, 0) || slices.Equal(got, before) != (written == codes.WrittenData) || len(c.Bad) > 0 {
					t.Errorf("it was on %v, and is on %v: %v\n%s", before, got, c.Bad, c.Log.String())
				}
			})
		}
	}
}

func TestFirstDataDuringAMoveKeepsTheReplica(t *testing.T) {
	moves := map[string]struct {
		replicas int
		begin    func(c *plantest.Cluster, home *plantest.SimNode)
	}{
		"drain": {1, func(_ *plantest.Cluster, home *plantest.SimNode) { home.Reg.Draining = true }},
		"drain of one of two": {2, func(c *plantest.Cluster, home *plantest.SimNode) {
			c.Add(3).Reg.Labels, home.Reg.Draining = home.Reg.Labels, true
		}},
		"ordered move": {1, func(c *plantest.Cluster, _ *plantest.SimNode) {
			c.Change("db", "is moved", func(s *appspec.Spec) { s.Moves = map[int]appspec.Move{0: {ID: "m"}} })
		}},
		"rebalancing": {2, func(c *plantest.Cluster, home *plantest.SimNode) {
			for id := 3; id <= 8; id++ {
				c.Add(id).Reg.Labels = home.Reg.Labels
			}
		}},
	}
	for move, m := range moves {
		for report, k := range map[string]struct{ atStop, isAssumed bool }{
			"while the new VM boots": {}, "at the stop": {atStop: true}, "never": {atStop: true, isAssumed: true},
		} {
			t.Run(move+", reported "+report, func(t *testing.T) {
				c := withWritten(2, m.replicas, codes.WrittenNothing)
				before, hasFound := serving(c, "db"), false
				for slot, id := range before {
					home, written := c.Node(id), codes.WrittenNothing
					home.Vms[appspec.VMID("db", slot)].Report = func(s *plan.VMStatus) {
						isClaimed := slices.ContainsFunc(c.Nodes, func(n *plantest.SimNode) bool { return n != home && n.Claims[plan.Slot{"db", slot}].Phase != "" })
						if k.atStop && s.Phase == plan.VMStopped || !k.atStop && isClaimed {
							written, hasFound = codes.WrittenData, true
						}
						s.Written, s.IsWrittenAssumed = written, k.isAssumed && written == codes.WrittenData
					}
				}
				home := c.Node(before[0])
				disk := home.Vms["db-0"]
				m.begin(c, home)
				for range 300 {
					c.Run(time.Second)
					for _, n := range c.Nodes {
						for _, vm := range n.Vms {
							if vm.Report == nil {
								vm.Report = func(s *plan.VMStatus) { s.Written = codes.WrittenNothing }
							}
						}
					}
					spec := c.Specs["db"]
					if !k.isAssumed {
						if state, _ := explain.MoveOf(c.World(home), &spec, 0); state == explain.MoveDone {
							t.Fatalf("the move counts as done:\n%s", c.Log.String())
						}
					}
				}
				got := serving(c, "db")
				if !hasFound || slices.Contains(got, 0) || slices.Equal(got, before) == k.isAssumed || !k.isAssumed && home.Vms["db-0"] != disk || len(c.Bad) > 0 {
					t.Errorf("it was on %v, and is on %v: %v\n%s", before, got, c.Bad, c.Log.String())
				}
				if failure := home.Claims[plantest.Db0].Move.Failed; move == "ordered move" && !k.isAssumed && failure != "the data on its disk has no copies" {
					t.Errorf("the move has failed with %q", failure)
				}
			})
		}
	}
}

func TestClaimKeepsItsDataWhileNoVMRuns(t *testing.T) {
	for name, change := range map[string]func(*appspec.Spec){
		"stopped":   func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped },
		"restarted": func(s *appspec.Spec) { s.Restart++ },
	} {
		c := withWritten(2, 1, codes.WrittenData)
		home := c.Node(c.Holder("db", 0))
		c.Change("db", "is "+name, change)
		c.Run(time.Second)
		c.Kill(home.ID, true)
		c.Run(5 * time.Minute)
		if other := c.Node(3 - home.ID); len(other.Claims) > 0 {
			t.Errorf("%s: another node has taken the replica over: %+v", name, other.Claims)
		}
	}
}

func (h *releaseHost) oldVMWrites(written codes.Written) {
	vm := h.in.VMs["web-0"]
	vm.Written = written
	h.in.VMs["web-0"] = vm
	h.pass(0)
}

func keepsDisk(s *appspec.Spec) { s.Disk = "one" }

func TestReleaseOnTheSameDiskRunsBesideOnlyAVMThatHasWrittenNothing(t *testing.T) {
	for name, k := range map[string]struct {
		written codes.Written
		change  func(*appspec.Spec)
		beside  bool
	}{
		"nothing":                {written: codes.WrittenNothing, beside: true},
		"start-up":               {written: codes.WrittenAtStartUp},
		"data":                   {written: codes.WrittenData},
		"unknown":                {},
		"only a setting changes": {written: codes.WrittenNothing, change: func(s *appspec.Spec) { s.Pack, s.Env = firstPack, map[string]string{"A": "b"} }},
		"the disk grows":         {written: codes.WrittenNothing, change: func(s *appspec.Spec) { s.DiskBytes *= 2 }},
		"it comes with data":     {written: codes.WrittenNothing, change: func(s *appspec.Spec) { s.Restores = map[int]appspec.Restore{0: {ID: "r"}} }},
		"data, and a new disk":   {written: codes.WrittenData, change: func(s *appspec.Spec) { s.Disk = "two" }, beside: true},
	} {
		t.Run(name, func(t *testing.T) {
			h := newReleaseHost(t, false)
			h.oldVMWrites(k.written)
			h.release(true, func(s *appspec.Spec) {
				keepsDisk(s)
				if k.change != nil {
					k.change(s)
				}
			})
			if vm := h.in.VMs["web-0"]; (vm.Next != nil) != k.beside || (vm.Restart == h.spec().RestartToken()) == k.beside {
				t.Errorf("the VM is %+v", vm)
			}
		})
	}
}

func TestFirstDataEndsAnUpdateBeside(t *testing.T) {
	h := newReleaseHost(t, false)
	h.oldVMWrites(codes.WrittenNothing)
	h.release(true, keepsDisk)
	h.want(explain.Pending, codes.StartsBeside, "one one")
	h.oldVMWrites(codes.WrittenData)
	h.want(explain.Pending, codes.Starting, "one")
	h.newest(becomesReady)
	h.want(explain.Success, codes.Ready, "one")
}

func TestReplicaStaysReadyWhileItSwitchesOnTheSameDisk(t *testing.T) {
	h := newReleaseHost(t, false)
	h.oldVMWrites(codes.WrittenNothing)
	h.release(true, keepsDisk)
	h.newest(becomesReady)
	h.want(explain.Pending, codes.Switching, "one one")
	if !h.claim().Ready || h.claim().Pack != secondPack {
		t.Fatalf("want the next VM to serve: %+v", h.claim())
	}
	h.oldVMStops()
	h.want(explain.Success, codes.Ready, "one")
	if h.boots != 2 {
		t.Errorf("%d boots", h.boots)
	}
}

func TestFailedReleaseBesideABlankVMLeavesThatRunning(t *testing.T) {
	h := newReleaseHost(t, false)
	h.oldVMWrites(codes.WrittenNothing)
	h.release(true, keepsDisk)
	h.newest(crashes(10))
	h.pass(2 * time.Minute)
	if vm := h.in.VMs["web-0"]; vm.Next != nil || !vm.Ready || h.boots != 2 || h.claim().Release.Undone == "" {
		t.Errorf("after %d boots, the VM is %+v and the claim %+v", h.boots, vm, h.claim())
	}
}

func TestAnUndoneReleaseRemembersItsConflict(t *testing.T) {
	for _, code := range []codes.Code{codes.Conflict, codes.Other} {
		h := newReleaseHost(t, true)
		h.release(true, keepsDisk)
		h.newest(func(vm *plan.VMStatus) {
			vm.Phase, vm.Reason, vm.Why = plan.VMFailed, "any text", codes.Why{Code: code}
		})
		h.newest(becomesReady)
		if r := h.claim().Release; r.Undone == "" || r.Conflict != (code == codes.Conflict) {
			t.Errorf("after a failure with the code %s, the claim has %+v", code, r)
		}
		h.release(true, func(s *appspec.Spec) { s.Disk, s.Restart = "one", 7 })
		if h.claim().Release.Conflict {
			t.Error("the next release has inherited the conflict")
		}
	}
}
