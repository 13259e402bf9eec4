package plan

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
)

func (c *copySwarm) fillDisk(id int) {
	c.node(id).Labels[nodelabel.Writes], c.node(id).Labels[nodelabel.Disk] = nodelabel.WritesNothing, string(nodelabel.DiskFull)
}

func TestAHolderThatCannotWriteIsLeftLikeADeadOne(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	c.fillDisk(1)
	c.expect(0, steady)
	const want = "waits for n2 to take over from n1 with its data; n1 cannot write to its disk, which is full"
	if r, _ := c.world().CopiesOf(&c.spec, 0, 0); r.Text != want {
		t.Errorf("the report is %q", r.Text)
	}
	c.expect(DefaultTakeoverDelay, steady+"; n2: hold")
}

func TestAHolderThatCannotWriteStaysIfNoOtherNodeCan(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	for id := 1; id <= 3; id++ {
		c.fillDisk(id)
	}
	c.expect(0, steady)
	c.expect(time.Hour, steady)
}

func TestAStandbyThatIsTooSmallTakesTheDataOverAndHandsItOn(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	c.node(2).Total.Memory, c.node(3).Total.Memory = 1, 1
	c.kill(1)
	c.pass(0)
	c.expect(DefaultTakeoverDelay, "n2: hold")
	c.record(db0, 2, 2, 3)
	c.expect(0, "n2: stopped hold standbys=13")
	c.node(3).Total.Memory = 4 << 30
	c.expect(0, "n2: stopped hold standbys=13 to=3; n3: hold")
}

func TestAStandbyOfAnotherArchitectureKeepsTheDataAndNeverRunsIt(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.node(2).Labels[place.ArchLabel], c.node(3).Labels[place.ArchLabel] = "arm64", "arm64"
	c.start(2, 3)
	c.expect(0, steady)
	c.kill(1)
	c.pass(0)
	c.expect(DefaultTakeoverDelay, "n2: hold")
	c.record(db0, 2, 2, 3)
	c.expect(0, "n2: stopped hold standbys=13")
	c.node(3).Labels = c.node(1).Labels
	c.expect(0, "n2: stopped hold standbys=13 to=3; n3: hold")
}

func TestTheCopiesOfAReplicaThatIsScaledAwayExpire(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	c.change(func(s *appspec.Spec) { s.Replicas = 0 })
	c.expect(0, "")
	c.expect(scaledAwayRetention-time.Second, "")
	c.expect(time.Second, "n1: hold off")
}

func TestAMoveWaitsForAFormerHolderThatHasJustReturned(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	c.kill(1)
	c.pass(0)
	c.pass(DefaultTakeoverDelay)
	c.record(db0, 2, 2, 1, 3)
	c.pass(0)
	c.revive(1)
	c.orderMove("back", c.key(1))
	c.step(c.key(2), c.hosts[2]) // before n1 has planned
	if state, why := c.world().MoveOf(&c.spec, 0); why != "" {
		t.Errorf("the move is %s: %s", state, why)
	}
}

func TestAFormerHolderThatCannotPutItsDisksAwayGivesItsClaimUp(t *testing.T) {
	for phase, claims := range map[VMPhase]int{VMRunning: 1, VMStopped: 0} {
		c := newCopySwarm(t, 3)
		c.start(2, 3)
		c.fillDisk(1)
		c.record(db0, 2, 2, 3)
		c.step(c.key(2), c.hosts[2])
		c.hosts[1].vms[appspec.VMID("db", 0)] = VMStatus{Phase: phase}
		c.step(c.key(1), c.hosts[1])
		if len(c.hosts[1].out.Claims) != claims {
			t.Errorf("while its VM is %s, it has the claims %v", phase, c.hosts[1].out.Claims)
		}
	}
}

func TestAShipWaitsForNoStandbyThatCannotWrite(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	c.fillDisk(3)
	if got := c.world().WantedHolders(c.spec.Pack); got != 2 {
		t.Errorf("%d nodes should store the pack, want 2", got)
	}
}

func TestAHolderThatBecomesAWitnessHandsItsReplicaOver(t *testing.T) {
	c := newCopySwarm(t, 3)
	c.start(2, 3)
	c.node(1).Labels[nodelabel.Witness], c.node(1).Total = nodelabel.WitnessVotes, crdt.Resources{}
	c.pass(0)
	if got := targetOf(c.hosts[1].out.Claims[0].Copy); got != c.key(2) {
		t.Errorf("the replica does not move to n2: %s", c)
	}
}
