package plan_test

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// A replica is pinned to its node from the moment that its data is there, and not before.
func TestRestoredReplicaStaysWithItsData(t *testing.T) {
	self, labels := stmt.Key{1}, map[string]string{nodelabel.Volumes: nodelabel.VolumesKept}
	spec := appspec.Spec{
		ID: "db", Owner: stmt.Key{99}, Generation: 1,
		Name: "db", Replicas: 1,
		Pack: "p", VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30,
		Phase: appspec.PhaseRunning, Restores: map[int]appspec.Restore{0: {ID: "r1", Command: "form restore f"}},
		Labels: labels,
	}
	for _, tc := range []struct {
		name, secrets string
		vm            plan.VMStatus
		pinned        bool
		says          string
	}{
		{"it waits for its data", "", plan.VMStatus{Phase: plan.VMLaunching, Why: codes.Why{Code: codes.AwaitsData}, Reason: "waits"}, false, "run it again: form restore f"},
		{"its data has arrived", "", plan.VMStatus{Phase: plan.VMLaunching, HasVolumes: true}, true, ""},
		{"its app fails at the first start", "", plan.VMStatus{Phase: plan.VMFailed, HasVolumes: true, Reason: "no password"}, true, "no password"},
		{"its node lacks the secrets", crdt.AwaitsSecrets, plan.VMStatus{Phase: plan.VMStopped, HasVolumes: true}, true, crdt.AwaitsSecrets},
	} {
		tc.vm.Incarnation, tc.vm.Restart = appspec.Incarnation(&spec, "p"), spec.RestartToken()
		w := world.World{
			Instances: []appspec.Spec{spec},
			Nodes:     []crdt.Node{{Key: self, Labels: labels, Total: crdt.Resources{CPUs: 4, Memory: 4 << 30, Disk: 100 << 30}}},
			Claims:    map[string][]crdt.Claim{"db": {{Node: self, Instance: "db", Owner: spec.Owner, Generation: 1, Phase: crdt.ClaimLaunching, Pack: "p", SpecGeneration: 1}}},
			MayRun:    func(*appspec.Spec, stmt.Key) bool { return true },
		}
		out := plan.Plan(plan.Input{Now: time.Hour, Self: self, World: w, Packs: map[string]plan.PackStatus{"p": {State: plan.Complete}},
			VMs: map[string]plan.VMStatus{appspec.VMID("db", 0): tc.vm}, Secrets: map[string]string{"db": tc.secrets}})
		if len(out.Claims) != 1 || !w.HoldsSlot(&spec, out.Claims[0]) || w.IsPinnedByVolumes(&spec, out.Claims[0]) != tc.pinned || !strings.Contains(out.Claims[0].Reason, tc.says) {
			t.Errorf("%s: the claims are %+v; want one that holds the slot, with pinned = %v and the reason %q", tc.name, out.Claims, tc.pinned, tc.says)
		}
	}
}

func TestEndOfAHoldRestartsTheReplicaButEndOfARestoreDoesNot(t *testing.T) {
	plain := (&appspec.Spec{}).RestartToken()
	if (&appspec.Spec{HeldFor: []string{"DB"}}).RestartToken() == plain {
		t.Error("a held guest would not restart to run its app")
	}
	if (&appspec.Spec{Restores: map[int]appspec.Restore{0: {ID: "r1"}}}).RestartToken() != plain {
		t.Error("a restored replica would boot a second time")
	}
}

func orderRestoreOfLostData(c *plantest.CopySwarm) {
	c.Change(func(s *appspec.Spec) { s.Restores = map[int]appspec.Restore{0: {ID: "r1"}} })
	c.Expect(0, "")
	c.Expect(time.Hour, "") // a key that may only deploy can sign that much
	c.Change(func(s *appspec.Spec) {
		s.Takeovers = map[int]appspec.Takeover{0: {Node: s.Owner, Era: 1, Restore: "r1", Floor: 1 << 20}}
	})
	c.Pass(0)
}

func TestARestoreReplacesCopiesOnDeadOrRemovedNodes(t *testing.T) {
	for _, lose := range []func(*plantest.CopySwarm, int){(*plantest.CopySwarm).Kill, (*plantest.CopySwarm).Forget} {
		c := plantest.NewCopySwarm(t, 4)
		c.Start(2, 3)
		c.Removed = c.Keys(1, 2, 3)
		for id := 1; id <= 3; id++ {
			lose(c, id)
		}
		orderRestoreOfLostData(c)
		c.Expect(time.Minute, "n4: claimed hold found")
	}
}

func TestAReturningNodeKeepsItsReplicaOnlyUntilTheRestoreHasItsData(t *testing.T) {
	for _, isRestored := range []bool{false, true} {
		c := plantest.NewCopySwarm(t, 2)
		c.Spec.Replicate, c.Spec.Labels[nodelabel.Volumes] = appspec.ReplicateOff, nodelabel.VolumesKept
		c.Node(1).Labels[nodelabel.Volumes], c.Node(2).Labels[nodelabel.Volumes] = nodelabel.VolumesKept, nodelabel.VolumesKept
		c.Expect(0, "n1: running")
		c.Kill(1)
		orderRestoreOfLostData(c)
		c.Expect(time.Minute, "n2: claimed")
		if !isRestored {
			c.Revive(1)
			c.Expect(0, "n1: running")
			continue
		}
		c.Hosts[2].Vms["db-0"] = plan.VMStatus{Restored: "r1"}
		c.Expect(0, "n2: running")
		c.Kill(2)
		c.Revive(1)
		c.Expect(0, "")
		c.Expect(time.Hour, "")
		c.Revive(2)
		c.Expect(0, "n2: running")
	}
}

func TestAStoppedReplicaIsClaimedOnlyForARestore(t *testing.T) {
	c := plantest.NewCopySwarm(t, 2)
	c.Start()
	c.Change(func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
	c.Pass(0)
	c.Kill(1)
	orderRestoreOfLostData(c)
	c.Pass(time.Minute)
	if out := c.Hosts[2].Out; len(out.VMs) != 1 || out.VMs[0].Run {
		t.Errorf("the next node wants %+v, and not one stopped VM", out.VMs)
	}
}
