package plan_test

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/internal/codes"
)

// reportOnly runs an instance on one of three nodes, and lets its VM report a code from then on.
func reportOnly(labels map[string]string, phase plan.VMPhase, code codes.Code) (c *plantest.Cluster, host *plantest.SimNode) {
	c = plantest.NewCluster(3)
	for _, n := range c.Nodes {
		n.Reg.Labels = labels
	}
	c.Ship("a", 1, "p")
	c.Change("a", "labels", func(s *appspec.Spec) { s.Labels = labels })
	c.Run(time.Minute)
	host = c.Node(c.Holder("a", 0))
	host.Vms[appspec.VMID("a", 0)].Report = func(s *plan.VMStatus) {
		s.Phase, s.Ready, s.Why.Code, s.Reason = phase, phase == plan.VMRunning, code, "so it is"
	}
	c.Run(2 * time.Minute)
	return c, host
}

func countVMs(c *plantest.Cluster) (n int) {
	for _, node := range c.Nodes {
		n += len(node.Vms)
	}
	return n
}

func TestAbandonedTaskFreesItsVMUntilItIsReused(t *testing.T) {
	c, host := reportOnly(map[string]string{nodelabel.Tasks: nodelabel.TasksRun}, plan.VMRunning, codes.TaskAbandoned)
	claim, used := host.Claims[plan.Slot{"a", 0}], c.World(host).Used(host.Key)
	if countVMs(c) != 0 || used != (crdt.Resources{}) || claim.Why().Code != codes.TaskAbandoned {
		t.Fatalf("%d VMs, %+v in use, claim %+v\n%s", countVMs(c), used, claim, c.Log.String())
	}
	c.Change("a", "reuses", func(s *appspec.Spec) { s.NameDisk("next") })
	c.Run(time.Minute)
	if c.Holder("a", 0) == 0 {
		t.Errorf("the next task does not run\n%s", c.Log.String())
	}
}

func TestAnAppIsNeverEndedAsATask(t *testing.T) {
	if c, _ := reportOnly(nil, plan.VMRunning, codes.TaskAbandoned); c.Holder("a", 0) == 0 {
		t.Errorf("the app has ended\n%s", c.Log.String())
	}
}

func TestSwitchedOffReplicaKeepsItsSlotAndDisk(t *testing.T) {
	c, host := reportOnly(nil, plan.VMStopped, codes.SwitchedOff)
	spec := c.Specs["a"]
	word, reason, code := explain.StatusWithCode(c.World(host), &spec)
	if countVMs(c) != 1 || len(host.Vms) != 1 || word != explain.Success || code != codes.SwitchedOff || reason != "replica 0 is stopped: so it is" {
		t.Errorf("%d VMs; %s, %s: %s\n%s", countVMs(c), word, code, reason, c.Log.String())
	}
}

func TestAnIdleBuilderKeepsItsVolumesAndNoMemory(t *testing.T) {
	for name, code := range map[string]codes.Code{"its form was killed": codes.TaskAbandoned, "its form stopped it": ""} {
		t.Run(name, func(t *testing.T) {
			c, host := reportOnly(map[string]string{nodelabel.Tasks: nodelabel.TasksRun, nodelabel.Volumes: nodelabel.VolumesKept}, plan.VMRunning, code)
			host.Vms[appspec.VMID("a", 0)].Report = nil
			if code == "" {
				c.Change("a", "stops", func(s *appspec.Spec) { s.Phase = appspec.PhaseStopped })
			}
			c.Run(time.Minute)
			claim, used := host.Claims[plan.Slot{"a", 0}], c.World(host).Used(host.Key)
			if len(host.Vms) != 1 || countVMs(c) != 1 || used.Memory != 0 || claim.Phase != crdt.ClaimStopped {
				t.Fatalf("%d VMs, %+v in use, claim %+v\n%s", countVMs(c), used, claim, c.Log.String())
			}
			if want := "it keeps its cache for the next build"; claim.Reason != want {
				t.Errorf("the reason is %q, want %q", claim.Reason, want)
			}
			c.Change("a", "reuses", func(s *appspec.Spec) { s.Phase = appspec.PhaseRunning; s.NameDisk("next") })
			c.Run(time.Minute)
			if !host.Claims[plan.Slot{"a", 0}].Ready {
				t.Errorf("the next build does not run on the same node\n%s", c.Log.String())
			}
		})
	}
}
