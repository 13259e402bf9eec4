package plan

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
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
		vm            VMStatus
		pinned        bool
		says          string
	}{
		{"it waits for its data", "", VMStatus{Phase: VMLaunching, Why: codes.Why{Code: codes.AwaitsData}, Reason: "waits"}, false, "run it again: form restore f"},
		{"its data has arrived", "", VMStatus{Phase: VMLaunching, HasVolumes: true}, true, ""},
		{"its app fails at the first start", "", VMStatus{Phase: VMFailed, HasVolumes: true, Reason: "no password"}, true, "no password"},
		{"its node lacks the secrets", crdt.AwaitsSecrets, VMStatus{Phase: VMStopped, HasVolumes: true}, true, crdt.AwaitsSecrets},
	} {
		tc.vm.Incarnation, tc.vm.Restart = appspec.Incarnation(&spec, "p"), RestartToken(&spec)
		w := World{
			Instances: []appspec.Spec{spec},
			Nodes:     []crdt.Node{{Key: self, Labels: labels, Total: crdt.Resources{CPUs: 4, Memory: 4 << 30, Disk: 100 << 30}}},
			Claims:    map[string][]crdt.Claim{"db": {{Node: self, Instance: "db", Owner: spec.Owner, Generation: 1, Phase: crdt.ClaimLaunching, Pack: "p", SpecGeneration: 1}}},
			MayRun:    func(*appspec.Spec, stmt.Key) bool { return true },
		}
		out := Plan(Input{Now: time.Hour, Self: self, World: w, Packs: map[string]PackStatus{"p": {State: Complete}},
			VMs: map[string]VMStatus{appspec.VMID("db", 0): tc.vm}, Secrets: map[string]string{"db": tc.secrets}})
		if len(out.Claims) != 1 || !w.holdsSlot(&spec, out.Claims[0]) || w.isPinnedByVolumes(&spec, out.Claims[0]) != tc.pinned || !strings.Contains(out.Claims[0].Reason, tc.says) {
			t.Errorf("%s: the claims are %+v; want one that holds the slot, with pinned = %v and the reason %q", tc.name, out.Claims, tc.pinned, tc.says)
		}
	}
}

func TestEndOfAHoldRestartsTheReplicaButEndOfARestoreDoesNot(t *testing.T) {
	plain := RestartToken(&appspec.Spec{})
	if RestartToken(&appspec.Spec{HeldFor: []string{"DB"}}) == plain {
		t.Error("a held guest would not restart to run its app")
	}
	if RestartToken(&appspec.Spec{Restores: map[int]appspec.Restore{0: {ID: "r1"}}}) != plain {
		t.Error("a restored replica would boot a second time")
	}
}

func (c *copySwarm) orderRestoreOfLostData() {
	c.change(func(s *appspec.Spec) { s.Restores = map[int]appspec.Restore{0: {ID: "r1"}} })
	c.expect(0, "")
	c.expect(time.Hour, "") // a key that may only deploy can sign that much
	c.change(func(s *appspec.Spec) {
		s.Takeovers = map[int]appspec.Takeover{0: {Node: s.Owner, Era: 1, Restore: "r1", Floor: 1 << 20}}
	})
	c.pass(0)
}

func TestARestoreReplacesCopiesOnDeadOrRemovedNodes(t *testing.T) {
	for _, lose := range []func(*copySwarm, int){(*copySwarm).kill, (*copySwarm).forget} {
		c := newCopySwarm(t, 4)
		c.start(2, 3)
		c.removed = c.keys(1, 2, 3)
		for id := 1; id <= 3; id++ {
			lose(c, id)
		}
		c.orderRestoreOfLostData()
		c.expect(time.Minute, "n4: claimed hold found")
	}
}

func TestAReturningNodeKeepsItsReplicaOnlyUntilTheRestoreHasItsData(t *testing.T) {
	for _, isRestored := range []bool{false, true} {
		c := newCopySwarm(t, 2)
		c.spec.Replicate, c.spec.Labels[nodelabel.Volumes] = appspec.ReplicateOff, nodelabel.VolumesKept
		c.node(1).Labels[nodelabel.Volumes], c.node(2).Labels[nodelabel.Volumes] = nodelabel.VolumesKept, nodelabel.VolumesKept
		c.expect(0, "n1: running")
		c.kill(1)
		c.orderRestoreOfLostData()
		c.expect(time.Minute, "n2: claimed")
		if !isRestored {
			c.revive(1)
			c.expect(0, "n1: running")
			continue
		}
		c.hosts[2].vms["db-0"] = VMStatus{Restored: "r1"}
		c.expect(0, "n2: running")
		c.kill(2)
		c.revive(1)
		c.expect(0, "")
		c.expect(time.Hour, "")
		c.revive(2)
		c.expect(0, "n2: running")
	}
}

func TestAStoppedReplicaIsClaimedOnlyForARestore(t *testing.T) {
	c := newCopySwarm(t, 2)
	c.start()
	c.change(func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
	c.pass(0)
	c.kill(1)
	c.orderRestoreOfLostData()
	c.pass(time.Minute)
	if out := c.hosts[2].out; len(out.VMs) != 1 || out.VMs[0].Run {
		t.Errorf("the next node wants %+v, and not one stopped VM", out.VMs)
	}
}
