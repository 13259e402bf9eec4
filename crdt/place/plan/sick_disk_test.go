package plan_test

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

func fillDisk(c *plantest.CopySwarm, id int) {
	c.Node(id).Labels[nodelabel.Writes], c.Node(id).Labels[nodelabel.Disk] = nodelabel.WritesNothing, string(nodelabel.DiskFull)
}

func TestAHolderThatCannotWriteIsLeftLikeADeadOne(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	fillDisk(c, 1)
	c.Expect(0, steady)
	const want = "waits for n2 to take over from n1 with its data; n1 cannot write to its disk, which is full"
	if r, _ := c.World().CopiesOf(&c.Spec, 0, 0); r.Text != want {
		t.Errorf("the report is %q", r.Text)
	}
	c.Expect(plan.DefaultTakeoverDelay, steady+"; n2: hold")
}

func TestAHolderThatCannotWriteStaysIfNoOtherNodeCan(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	for id := 1; id <= 3; id++ {
		fillDisk(c, id)
	}
	c.Expect(0, steady)
	c.Expect(time.Hour, steady)
}

func TestAStandbyThatIsTooSmallTakesTheDataOverAndHandsItOn(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.Node(2).Total.Memory, c.Node(3).Total.Memory = 1, 1
	c.Kill(1)
	c.Pass(0)
	c.Expect(plan.DefaultTakeoverDelay, "n2: hold")
	c.Record(plantest.Db0, 2, 2, 3)
	c.Expect(0, "n2: stopped hold standbys=13")
	c.Node(3).Total.Memory = 4 << 30
	c.Expect(0, "n2: stopped hold standbys=13 to=3; n3: hold")
}

func TestAStandbyOfAnotherArchitectureKeepsTheDataAndNeverRunsIt(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Node(2).Labels[place.ArchLabel], c.Node(3).Labels[place.ArchLabel] = "arm64", "arm64"
	c.Start(2, 3)
	c.Expect(0, steady)
	c.Kill(1)
	c.Pass(0)
	c.Expect(plan.DefaultTakeoverDelay, "n2: hold")
	c.Record(plantest.Db0, 2, 2, 3)
	c.Expect(0, "n2: stopped hold standbys=13")
	c.Node(3).Labels = c.Node(1).Labels
	c.Expect(0, "n2: stopped hold standbys=13 to=3; n3: hold")
}

func TestTheCopiesOfAReplicaThatIsScaledAwayExpire(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.Change(func(s *appspec.Spec) { s.Replicas = 0 })
	c.Expect(0, "")
	c.Expect(plan.ScaledAwayRetention-time.Second, "")
	c.Expect(time.Second, "n1: hold off")
}

func TestAMoveWaitsForAFormerHolderThatHasJustReturned(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.Kill(1)
	c.Pass(0)
	c.Pass(plan.DefaultTakeoverDelay)
	c.Record(plantest.Db0, 2, 2, 1, 3)
	c.Pass(0)
	c.Revive(1)
	c.OrderMove("back", c.Key(1))
	c.Step(c.Key(2), c.Hosts[2]) // before n1 has planned
	if state, why := explain.MoveOf(c.World(), &c.Spec, 0); why != "" {
		t.Errorf("the move is %s: %s", state, why)
	}
}

func TestAFormerHolderThatCannotPutItsDisksAwayGivesItsClaimUp(t *testing.T) {
	for phase, claims := range map[plan.VMPhase]int{plan.VMRunning: 1, plan.VMStopped: 0} {
		c := plantest.NewCopySwarm(t, 3)
		c.Start(2, 3)
		fillDisk(c, 1)
		c.Record(plantest.Db0, 2, 2, 3)
		c.Step(c.Key(2), c.Hosts[2])
		c.Hosts[1].Vms[appspec.VMID("db", 0)] = plan.VMStatus{Phase: phase}
		c.Step(c.Key(1), c.Hosts[1])
		if len(c.Hosts[1].Out.Claims) != claims {
			t.Errorf("while its VM is %s, it has the claims %v", phase, c.Hosts[1].Out.Claims)
		}
	}
}

func TestAShipWaitsForNoStandbyThatCannotWrite(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	fillDisk(c, 3)
	if got := c.World().WantedHolders(c.Spec.Pack); got != 2 {
		t.Errorf("%d nodes should store the pack, want 2", got)
	}
}

func TestAHolderThatBecomesAWitnessHandsItsReplicaOver(t *testing.T) {
	c := plantest.NewCopySwarm(t, 3)
	c.Start(2, 3)
	c.Node(1).Labels[nodelabel.Witness], c.Node(1).Total = nodelabel.WitnessVotes, crdt.Resources{}
	c.Pass(0)
	if got := world.TargetOf(c.Hosts[1].Out.Claims[0].Copy); got != c.Key(2) {
		t.Errorf("the replica does not move to n2: %s", c)
	}
}
