package plan

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/codes"
)

// reportOnly runs an instance on one of three nodes, and lets its VM report a code from then on.
func reportOnly(labels map[string]string, phase VMPhase, code codes.Code) (c *cluster, host *simNode) {
	c = newCluster(3)
	for _, n := range c.nodes {
		n.reg.Labels = labels
	}
	c.ship("a", 1, "p")
	c.change("a", "labels", func(s *appspec.Spec) { s.Labels = labels })
	c.run(time.Minute)
	host = c.node(c.holder("a", 0))
	host.vms[appspec.VMID("a", 0)].report = func(s *VMStatus) {
		s.Phase, s.Ready, s.Why.Code, s.Reason = phase, phase == VMRunning, code, "so it is"
	}
	c.run(2 * time.Minute)
	return c, host
}

func (c *cluster) countVMs() (n int) {
	for _, node := range c.nodes {
		n += len(node.vms)
	}
	return n
}

func TestAbandonedTaskFreesItsVMUntilItIsReused(t *testing.T) {
	c, host := reportOnly(map[string]string{nodelabel.Tasks: nodelabel.TasksRun}, VMRunning, codes.TaskAbandoned)
	claim, used := host.claims[Slot{"a", 0}], c.world(host).Used(host.key)
	if c.countVMs() != 0 || used != (crdt.Resources{}) || claim.Why().Code != codes.TaskAbandoned {
		t.Fatalf("%d VMs, %+v in use, claim %+v\n%s", c.countVMs(), used, claim, c.log.String())
	}
	c.change("a", "reuses", func(s *appspec.Spec) { s.NameDisk("next") })
	c.run(time.Minute)
	if c.holder("a", 0) == 0 {
		t.Errorf("the next task does not run\n%s", c.log.String())
	}
}

func TestAnAppIsNeverEndedAsATask(t *testing.T) {
	if c, _ := reportOnly(nil, VMRunning, codes.TaskAbandoned); c.holder("a", 0) == 0 {
		t.Errorf("the app has ended\n%s", c.log.String())
	}
}

func TestSwitchedOffReplicaKeepsItsSlotAndDisk(t *testing.T) {
	c, host := reportOnly(nil, VMStopped, codes.SwitchedOff)
	spec := c.specs["a"]
	word, reason, code := StatusWithCode(c.world(host), &spec)
	if c.countVMs() != 1 || len(host.vms) != 1 || word != Success || code != codes.SwitchedOff || reason != "replica 0 is stopped: so it is" {
		t.Errorf("%d VMs; %s, %s: %s\n%s", c.countVMs(), word, code, reason, c.log.String())
	}
}

func TestAnIdleBuilderKeepsItsVolumesAndNoMemory(t *testing.T) {
	for name, code := range map[string]codes.Code{"its form was killed": codes.TaskAbandoned, "its form stopped it": ""} {
		t.Run(name, func(t *testing.T) {
			c, host := reportOnly(map[string]string{nodelabel.Tasks: nodelabel.TasksRun, nodelabel.Volumes: nodelabel.VolumesKept}, VMRunning, code)
			host.vms[appspec.VMID("a", 0)].report = nil
			if code == "" {
				c.change("a", "stops", func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
			}
			c.run(time.Minute)
			claim, used := host.claims[Slot{"a", 0}], c.world(host).Used(host.key)
			if len(host.vms) != 1 || c.countVMs() != 1 || used.Memory != 0 || claim.Phase != crdt.ClaimStopped {
				t.Fatalf("%d VMs, %+v in use, claim %+v\n%s", c.countVMs(), used, claim, c.log.String())
			}
			if want := "it keeps its cache for the next build"; claim.Reason != want {
				t.Errorf("the reason is %q, want %q", claim.Reason, want)
			}
			c.change("a", "reuses", func(s *appspec.Spec) { s.Phase = appspec.PhaseRunning; s.NameDisk("next") })
			c.run(time.Minute)
			if !host.claims[Slot{"a", 0}].Ready {
				t.Errorf("the next build does not run on the same node\n%s", c.log.String())
			}
		})
	}
}
