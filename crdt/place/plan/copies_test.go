package plan_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
)

const steady = "n1: running hold standbys=23 voters=123"

func TestChoiceOfStandbysAndVoters(t *testing.T) {
	for _, tt := range []struct {
		name  string
		nodes int
		setUp func(c *plantest.CopySwarm)
		want  string
	}{
		{"one node", 1, nil, ""},
		{"two nodes", 2, nil, " standbys=2"},
		{"by rank", 5, nil, " standbys=23 voters=123"},
		{"two copies", 4, func(c *plantest.CopySwarm) { c.Spec.Copies = 2 }, " standbys=2 voters=123"},
		{"four copies", 5, func(c *plantest.CopySwarm) { c.Spec.Copies = 4 }, " standbys=234 voters=123"},
		{"five copies", 5, func(c *plantest.CopySwarm) { c.Spec.Copies = 5 }, " standbys=2345 voters=12345"},
		{"five copies on four nodes", 4, func(c *plantest.CopySwarm) { c.Spec.Copies = 5 }, " standbys=234 voters=123"},
		{"a node without capacity only votes", 3, func(c *plantest.CopySwarm) { c.Node(2).Total = crdt.Resources{} }, " standbys=3 voters=123"},
		{"a node that keeps no copies has no part", 3, func(c *plantest.CopySwarm) { c.Node(2).Labels = nil }, " standbys=3"},
		{"a foreign node has no part", 3, func(c *plantest.CopySwarm) { c.Spec.Operators = c.Keys(1, 3) }, " standbys=3"},
		{"not a dead or draining node", 5, func(c *plantest.CopySwarm) { c.Kill(2); c.Node(3).Draining = true }, " standbys=45 voters=145"},
		{"another failure domain first", 4, func(c *plantest.CopySwarm) {
			c.Node(1).Labels[place.DomainLabel], c.Node(2).Labels[place.DomainLabel] = "rack", "rack"
		}, " standbys=34 voters=134"},
		{"the same region first", 5, func(c *plantest.CopySwarm) { c.Node(2).Region, c.Node(3).Region = "far", "far" }, " standbys=45 voters=145"},
		{"quota for one standby", 3, func(c *plantest.CopySwarm) { c.Quota.Disk = 29 << 30 }, " standbys=2 voters=123"},
		{"quota for the replica alone", 3, func(c *plantest.CopySwarm) { c.Quota.Disk = 10 << 30 }, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := plantest.NewCopySwarm(t, tt.nodes)
			c.Expect(0, "n1: launching hold found")
			c.Record(plantest.Db0, 1, 1)
			if tt.setUp != nil {
				tt.setUp(c)
			}
			c.Expect(0, "n1: running hold"+tt.want)
		})
	}
}

func TestReplacementOfAStandby(t *testing.T) {
	const replaced = "n1: running hold standbys=34 voters=134"
	for _, tt := range []struct {
		name        string
		nodes       int
		event       func(c *plantest.CopySwarm)
		soon, later string
	}{
		{"dead", 4, func(c *plantest.CopySwarm) { c.Kill(2) }, steady, replaced},
		{"dead, without a spare node", 3, func(c *plantest.CopySwarm) { c.Kill(2) }, steady, "n1: running hold standbys=23"},
		{"stuck", 4, func(c *plantest.CopySwarm) {
			c.Edit(1, func(s *plan.CopyStatus) { s.Peers[0].State = crdt.CopyBehind })
		}, steady, replaced},
		{"forgotten", 4, func(c *plantest.CopySwarm) { c.Forget(2) }, replaced, replaced},
		{"no longer permitted", 4, func(c *plantest.CopySwarm) { c.Spec.Operators = c.Keys(1, 3, 4) }, replaced, replaced},
		{"draining", 4, func(c *plantest.CopySwarm) { c.Node(2).Draining = true }, replaced, replaced},
		{"draining, without a spare node", 3, func(c *plantest.CopySwarm) { c.Node(2).Draining = true }, steady, steady},
		{"a nearer node joins", 4, func(c *plantest.CopySwarm) { c.Node(2).Region = "far" }, steady, steady},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := plantest.NewCopySwarm(t, tt.nodes)
			c.Start(2, 3)
			tt.event(c)
			c.Expect(0, tt.soon)
			c.Expect(plan.ReplaceAfter-time.Second, tt.soon)
			c.Expect(time.Second, tt.later)
		})
	}
}

func TestReplicaWithoutAnyCopyIsNoFailureOnceItMayStartEmpty(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.Edit(3, func(s *plan.CopyStatus) { s.Whole, s.HasCopy = false, false })
	c.Forget(1)
	c.Forget(2)
	c.Pass(0)
	c.ExpectStatus("FAILURE node-silent: replica 0 has no usable copy on any node; load a backup with form restore, or start it empty: form manage update db --replicate off")
	c.Spec.Replicate = appspec.ReplicateOff
	c.ExpectStatus("PENDING awaits-copy: 0 of 1 replicas ready: replica 0 starts empty, because no node has a usable copy")
}

func TestReplicaWaitsWhenAllItsCopiesAreRemoved(t *testing.T) {
	c := plantest.NewCopySwarm(t, 4)
	c.Start(2, 3)
	c.Removed = c.Keys(1, 2, 3)
	c.Spec.Operators, c.Spec.Leaving = c.Keys(4), c.Keys(1)
	for id := 1; id <= 3; id++ {
		c.Forget(id)
	}
	c.Expect(0, "")
	c.Expect(time.Hour, "")
	c.ExpectStatus("FAILURE node-silent: replica 0 has no usable copy on any node; load a backup with form restore, or start it empty: form manage update db --replicate off")
	if len(c.World().StillLeaving(&c.Spec)) != 1 {
		t.Error("a removed host counts as if it had handed over")
	}
	c.Change(func(s *appspec.Spec) { s.Replicate = appspec.ReplicateOff })
	c.Expect(0, "n4: running")
	c.Change(func(s *appspec.Spec) { s.Replicate = appspec.ReplicateSync })
	c.Pass(0)
	c.Record(plantest.Db0, 1, 4)
	c.Expect(0, "n4: running hold")
}

func TestTheLastStandbyIsReplacedAtOnce(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Spec.Copies = 2
	c.Start(2)
	c.Expect(0, "n1: running hold standbys=2 voters=123")
	c.Kill(2)
	c.Expect(0, "n1: running hold standbys=3 voters=123")
}

func TestASurplusCopyReplacesTheLastStandbyAtOnce(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Spec.Copies = 2
	c.Start(2, 3)
	c.Expect(0, "n1: running hold standbys=2 voters=123")
	c.Kill(2)
	c.Expect(0, "n1: running hold standbys=3 voters=123")
}

func TestStandbyIsPreparedAndCountsOnlyDisk(t *testing.T) {
	c := plantest.NewCopySwarm(t, 4)
	c.Start(2, 3)
	for id, isStandby := range map[int]bool{2: true, 3: true, 4: false} {
		out, w := c.Hosts[id].Out, c.World()
		has := fmt.Sprint(out.Keep, out.Standby, out.Spare, slices.Contains(w.Standbys(&c.Spec), c.Key(id)), w.Used(c.Key(id)))
		if want := map[bool]string{true: "[A] [db] [db] true {0 0 10737418240}", false: "[] [] [] false {0 0 0}"}[isStandby]; has != want {
			t.Errorf("n%d has %s, want %s", id, has, want)
		}
	}
}

func TestStandbysTakeOverInTurn(t *testing.T) {
	for _, phase := range []appspec.Phase{appspec.PhaseRunning, appspec.PhaseStopped} {
		t.Run(string(phase), func(t *testing.T) {
			c := plantest.NewCopySwarm(t, 4)
			c.Start(2, 3)
			c.Change(func(s *appspec.Spec) { s.Phase = phase })
			c.Pass(0)
			c.Kill(1)
			c.Expect(0, "")
			if phase == appspec.PhaseRunning {
				c.ExpectStatus("PENDING awaits-copy: 0 of 1 replicas ready: replica 0 waits for n2 to take over from n1 with its data")
			}
			c.Expect(plan.DefaultTakeoverDelay, "n2: hold")
			c.Expect(plan.DefaultTakeoverDelay, "n2: hold; n3: hold")
			c.Expect(time.Minute, "n2: hold; n3: hold") // n4 never claims it
			c.Record(plantest.Db0, 2, 3, 2)
			c.Edit(3, func(s *plan.CopyStatus) { s.Voters = c.Keys(1, 2, 3) })
			taken := "n3: " + string(phase) + " hold standbys=12 voters=123"
			c.Expect(0, taken)
			c.ExpectDecision("n3 took over db: n1 had not answered for 80 s")
			if out := c.Hosts[3].Out; out.Claims[0].Generation != 3 || len(out.VMs) != 1 {
				t.Errorf("the new holder plans %v and %v, want generation 3 and a VM", out.Claims, out.VMs)
			}
			c.Revive(1)
			c.Step(c.Key(1), c.Hosts[1])
			if len(c.Hosts[1].Out.VMs) != 0 {
				t.Errorf("the former holder starts %v", c.Hosts[1].Out.VMs)
			}
			c.Expect(0, taken)
			c.ExpectDecision("n1 left db to n3: n3 has its newest data")
		})
	}
}

func TestWhoTriesATakeover(t *testing.T) {
	for _, tt := range []struct {
		name        string
		event       func(c *plantest.CopySwarm)
		soon, later string
	}{
		{"the holder has restarted", func(c *plantest.CopySwarm) { c.Kill(1); c.Revive(1) },
			"n1: launching hold standbys=23 voters=123", "n1: launching hold standbys=23 voters=123"},
		{"the holder is forgotten", func(c *plantest.CopySwarm) { c.Forget(1) }, "n2: hold", "n2: hold; n3: hold"},
		{"the holder has lost its copy", func(c *plantest.CopySwarm) { clear(c.Hosts[1].Copies) }, "", "n2: hold"},
		{"the first standby is full", func(c *plantest.CopySwarm) { c.Kill(1); c.Node(2).Total.Memory = 1 }, "", "n3: hold"},
		{"the first standby is behind", func(c *plantest.CopySwarm) { c.Kill(1); c.Edit(2, func(s *plan.CopyStatus) { s.Listed = false }) }, "", "n3: hold"},
		{"no copy is usable", func(c *plantest.CopySwarm) {
			c.Forget(1)
			c.Forget(3)
			c.Edit(2, func(s *plan.CopyStatus) { s.Whole = false })
		}, "", ""},
		{"no copy is usable, and the owner turns copies off", func(c *plantest.CopySwarm) {
			c.Forget(1)
			c.Forget(3)
			c.Edit(2, func(s *plan.CopyStatus) { s.Whole = false })
			c.Change(func(s *appspec.Spec) { s.Replicate = appspec.ReplicateOff })
		}, "n2: deleted", "n2: deleted"},
		{"the only copy is lost", func(c *plantest.CopySwarm) {
			c.Forget(2)
			c.Forget(3)
			clear(c.Hosts[1].Copies)
			clear(c.Hosts[1].Vms)
		}, "n1: unhealthy", "n1: unhealthy"},
		{"a minority under stop-minority", func(c *plantest.CopySwarm) {
			c.Spec.Partition, c.Spec.Voters = appspec.PartitionStopMinority, c.Keys(1, 2, 4)
			c.Kill(1)
			c.Kill(4)
		}, "", ""},
		{"the holder is no longer permitted", func(c *plantest.CopySwarm) { c.Spec.Operators = c.Keys(2, 3, 4) },
			"n1: stopped hold standbys=23 voters=123 to=2", "n1: stopped hold standbys=23 voters=123 to=2; n2: hold"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := plantest.NewCopySwarm(t, 4)
			c.Start(2, 3)
			tt.event(c)
			c.Expect(0, tt.soon)
			c.Expect(plan.DefaultTakeoverDelay, tt.later)
		})
	}
}

func TestTwoNodesNeedTheOwner(t *testing.T) {
	c := plantest.NewCopySwarm(t, 2)
	c.Start(2)
	c.Kill(1)
	c.Pass(0)
	c.Expect(plan.DefaultTakeoverDelay, "n2: hold")
	c.Edit(2, func(s *plan.CopyStatus) { s.Waits, s.Missing, s.NeedsOwner = "waits for a majority", c.Keys(1), true })
	c.Pass(0)
	c.ExpectStatus("FAILURE needs-takeover: replica 0 waits for n1; n2 can take over, and would lose any writes since 2026-01-01T00:00:00Z: form takeover db")
	report, _ := c.World().CopiesOf(&c.Spec, 0, 0)
	c.Change(func(s *appspec.Spec) { s.Takeovers = map[int]appspec.Takeover{0: report.Takeover} })
	c.Expect(0, "n2: hold override")
	c.Record(plantest.Db0, 1<<48, 2)
	c.Expect(0, "n2: running hold standbys=1")
	c.Kill(2)
	c.Revive(2)
	c.Expect(0, "n2: launching hold standbys=1") // the order is spent
}

func TestLastOfTwoStandbysMayLackConfirmedWrites(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.Kill(1)
	c.Kill(2)
	c.Edit(3, func(s *plan.CopyStatus) {
		s.Waits, s.Missing, s.NeedsOwner = "waits for a majority", c.Keys(1, 2), true
	})
	c.Pass(0)
	c.ExpectStatus("FAILURE needs-takeover: replica 0 waits for n1 and n2; n3 can take over, and would lose any writes since 2026-01-01T00:00:00Z: form takeover db --accept-loss")
}

func TestPackIsNotWantedOnADeadStandby(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	for _, want := range []int{3, 2} {
		if got := c.World().WantedHolders(c.Spec.Pack); got != want {
			t.Errorf("the pack is wanted on %d nodes, and %d answer", got, want)
		}
		c.Kill(3)
	}
}

func TestDeadNodesAreAwaitedWhileNoNodeHoldsTheirData(t *testing.T) {
	c := plantest.NewCopySwarm(t, 4)
	c.Start(2, 3)
	c.Kill(3)
	if got := c.World().AwaitedNodes(); len(got) != 0 {
		t.Errorf("the holder runs, but %v are awaited", got)
	}
	c.Kill(2)
	c.Kill(1)
	if got := c.World().AwaitedNodes(); len(got) != 3 || got[c.Key(4)] {
		t.Errorf("%v are awaited, want the three nodes with a copy", got)
	}
}

func TestHolderWithoutItsVotersNeedsTheOwner(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.Kill(2)
	c.Kill(3)
	c.Edit(1, func(s *plan.CopyStatus) {
		s.Waits, s.Missing, s.NeedsOwner = "waits for a majority", c.Keys(2, 3), true
	})
	c.Pass(0)
	c.ExpectStatus("FAILURE needs-takeover: replica 0 waits for n2 and n3; n1 can go on alone, and would lose any writes that another node has made meanwhile: form takeover db")
	report, _ := c.World().CopiesOf(&c.Spec, 0, 0)
	c.Change(func(s *appspec.Spec) { s.Takeovers = map[int]appspec.Takeover{0: report.Takeover} })
	c.Expect(0, "n1: running hold override standbys=23 voters=123")
	c.Record(plantest.Db0, 1<<48, 1)
	c.Expect(0, "n1: running hold standbys=23 voters=123")
}

func TestReportOfCopies(t *testing.T) {
	for _, tt := range []struct {
		name      string
		standbys  []int
		event     func(c *plantest.CopySwarm)
		automatic bool
		want      string
	}{
		{"three copies", []int{2, 3}, func(*plantest.CopySwarm) {}, true, "2 of 2 standbys in step; the death of n1 would lose nothing but unsynced writes of the last minute"},
		{"async", []int{2, 3}, func(c *plantest.CopySwarm) { c.Spec.Replicate = appspec.ReplicateAsync }, true, "2 of 2 standbys in step; the death of n1 would lose the writes of the last few seconds, and unsynced writes of the last minute"},
		{"alone", nil, func(*plantest.CopySwarm) {}, false, "0 of 2 standbys in step; the death of n1 would lose all its data"},
		{"a voter is dead", []int{2, 3}, func(c *plantest.CopySwarm) { c.Kill(3) }, false,
			"1 of 2 standbys in step; the death of n1 would lose nothing but unsynced writes of the last minute, and a takeover would need the owner: form takeover db"},
		{"the standby is behind", []int{2}, func(c *plantest.CopySwarm) {
			c.Edit(1, func(s *plan.CopyStatus) { s.Peers[0].State, s.Peers[0].InStepAt = crdt.CopyCatchingUp, 60 })
		}, false, "0 of 2 standbys in step; the death of n1 would lose any writes since 1970-01-01T00:01:00Z"},
		{"no standby has the pack", []int{2, 3}, func(c *plantest.CopySwarm) { c.Node(1).Holds = []string{"A"} }, false,
			"0 of 2 standbys in step; the death of n1 would lose any writes since 1970-01-01T00:01:40Z"},
		{"one standby has the pack", []int{2, 3}, func(c *plantest.CopySwarm) { c.Node(1).Holds, c.Node(3).Holds = []string{"A"}, []string{"A"} }, true,
			"2 of 2 standbys in step; the death of n1 would lose nothing but unsynced writes of the last minute"},
		{"the standbys are small", []int{2, 3}, func(c *plantest.CopySwarm) {
			c.Node(2).Total.Memory, c.Node(3).Labels[nodelabel.Writes] = 1, nodelabel.WritesNothing
		}, false,
			"1 of 2 standbys in step; the death of n1 would lose nothing but unsynced writes of the last minute, but no standby can run it: n2 may not run it: too small: 0 MiB of memory, needs 1024; n3 cannot write to its disk"},
	} {
		c := plantest.NewCopySwarm(t, 3)
		c.Start(tt.standbys...)
		tt.event(c)
		c.Pass(0)
		if r, ok := c.World().CopiesOf(&c.Spec, 0, 100); !ok || r.Text != tt.want || r.Automatic != tt.automatic {
			t.Errorf("%s: automatic %v, %q; want %v, %q", tt.name, r.Automatic, r.Text, tt.automatic, tt.want)
		}
	}
}

func TestLagIsPublishedRarely(t *testing.T) {
	c := plantest.NewCopySwarm(t, 2)
	c.Start(2)
	for _, step := range []struct {
		after           time.Duration
		behind, written uint64
	}{{0, 1000, 1024}, {plan.ReportEvery - time.Second, 500, 1024}, {time.Second, 500, 512}} {
		c.Edit(1, func(s *plan.CopyStatus) { s.Peers[0].State, s.Peers[0].BehindBytes = crdt.CopyCatchingUp, step.behind })
		c.Pass(step.after)
		if got := c.Hosts[1].Out.Claims[0].Copy.Peers[0].BehindBytes; got != step.written {
			t.Errorf("%d bytes behind are published as %d, want %d", step.behind, got, step.written)
		}
	}
}

func TestCopiesTurnOnAndOff(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Spec.Replicate = ""
	c.Expect(0, "n1: running")
	plain := c.Spec.RestartToken()
	c.Change(func(s *appspec.Spec) { s.Replicate = appspec.ReplicateSync })
	c.Step(c.Key(1), c.Hosts[1])
	if len(c.Hosts[1].Out.Copies) != 0 {
		t.Errorf("the copying begins while the VM writes without a log: %s", c)
	}
	c.Expect(0, "n1: launching hold found")
	c.Start(2, 3)
	copied := c.Spec.RestartToken()
	c.Change(func(s *appspec.Spec) { s.Replicate, s.Copies = appspec.ReplicateAsync, 5 })
	if c.Spec.RestartToken() != copied || copied == plain {
		t.Error("only turning copies on or off must restart a replica")
	}
	c.Kill(3)
	c.Change(func(s *appspec.Spec) { s.Replicate = appspec.ReplicateOff })
	c.Expect(0, "n1: running hold off")
	clear(c.Hosts[1].Copies)
	c.Expect(0, "n1: running")
	clear(c.Hosts[2].Copies)
	c.Change(func(s *appspec.Spec) { s.Replicate = appspec.ReplicateSync })
	c.Expect(0, "n1: launching hold found") // although the dead n3 still publishes its part
}

func TestOneOfTwoOriginsWins(t *testing.T) {
	c := plantest.NewCopySwarm(t, 2)
	c.Start()
	born := c.Hosts[1].Out.Claims[0]
	born.Node, born.Copy = c.Key(2), nil
	c.Hosts[2].Out.Claims = []crdt.Claim{born}
	c.Hosts[2].Copies[plantest.Db0] = plan.CopyStatus{Origin: 8, Epoch: 1, Holder: c.Key(2), Holds: true, HasCopy: true, Whole: true}
	c.Expect(0, "n2: running hold standbys=1")
	if want := c.Hosts[1].Out.Copies[0]; want.Origin != 8 || want.Deleted {
		t.Errorf("the loser wants %+v", want)
	}
}

func TestPartsEndOnlyWithTheirInstance(t *testing.T) {
	c := plantest.NewCopySwarm(t, 2)
	c.Start(2)
	c.Record(plantest.Db0, 2, 2, 1)
	c.Change(func(s *appspec.Spec) { s.Replicas = 0 })
	c.Edit(2, func(s *plan.CopyStatus) { s.Holds = false })
	c.Expect(0, "")
	if used := c.World().Used(c.Key(1)); used != (crdt.Resources{}) {
		t.Errorf("a slot that is scaled away reserves %v", used)
	}
	c.Change(func(s *appspec.Spec) { s.Replicas = 1 })
	c.Expect(0, "n2: hold") // although n1 ranks first
	c.Deleted = true
	c.Expect(0, "n1: deleted; n2: deleted")
}

func TestNodeTakesOverOnlyOneSlot(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Spec.Replicas = 2
	c.Pass(0)
	for _, id := range []int{1, 2} {
		c.Record(plan.Slot{"db", c.Hosts[id].Out.Claims[0].Slot}, 1, id, 3)
	}
	c.Pass(0)
	if w := c.World(); !slices.Contains(w.Standbys(&c.Spec), c.Key(3)) || !slices.Equal(c.Hosts[3].Out.Standby, []string{"db"}) {
		t.Error("the standby gets no secrets")
	}
	c.Kill(1)
	c.Kill(2)
	c.Pass(0)
	c.Expect(time.Minute, "n3: hold")
}

func TestAdmitCopy(t *testing.T) {
	for _, tt := range []struct {
		name        string
		from        int
		event       func(c *plantest.CopySwarm)
		vote, store bool
	}{
		{"the holder", 1, func(*plantest.CopySwarm) {}, true, true},
		{"another node", 3, func(*plantest.CopySwarm) {}, true, false},
		{"a foreign node", 1, func(c *plantest.CopySwarm) { c.Spec.Operators = c.Keys(2) }, false, false},
		{"an unknown instance", 1, func(c *plantest.CopySwarm) { c.Deleted = true }, false, false},
		{"copies are off", 1, func(c *plantest.CopySwarm) { c.Spec.Replicate = "" }, true, false},
		{"over quota", 1, func(c *plantest.CopySwarm) { c.Quota.Disk = 10 << 30 }, true, false},
		{"the disk is taken", 1, func(c *plantest.CopySwarm) {
			c.Hosts[2].Vms["x-0"] = plan.VMStatus{Size: crdt.Resources{Disk: 95 << 30}}
		}, true, false},
	} {
		c := plantest.NewCopySwarm(t, 3)
		c.Start()
		tt.event(c)
		for withCopy, want := range map[bool]bool{false: tt.vote, true: tt.store} {
			owner, err := plan.AdmitCopy(plan.Input{Self: c.Key(2), World: c.World(), VMs: c.Hosts[2].Vms}, plantest.Db0, c.Key(tt.from), withCopy)
			if (err == nil) != want || want && owner != (stmt.Key{99}) {
				t.Errorf("%s, with a copy %v: owner %v, error %v", tt.name, withCopy, owner, err)
			}
		}
	}
}
