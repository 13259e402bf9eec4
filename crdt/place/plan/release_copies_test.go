package plan_test

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/stmt"
)

// newTrial runs db on n1 with the disk "one". The release that follows has the disk "two", and is not ready.
func newTrial(t *testing.T) *plantest.CopySwarm {
	c := plantest.NewCopySwarm(t, 3)
	c.Spec.Pack, c.Spec.Disk = firstPack, "one"
	c.Start(2, 3)
	previous := c.Spec
	c.Change(func(s *appspec.Spec) {
		s.Pack, s.Disk, c.NotReady = secondPack, "two", "two"
		if err := s.SetFallback(&previous, nil, time.Minute); err != nil {
			t.Fatal(err)
		}
	})
	return c
}

func expectDisk(c *plantest.CopySwarm, id int, want string) {
	c.T.Helper()
	if got := c.Hosts[id].Vms["db-0"].Incarnation; got != want {
		c.T.Fatalf("n%d runs the disk %q, want %q: %s", id, got, want, c)
	}
}

func takeOver(c *plantest.CopySwarm, epoch uint64, from, to int, standbys ...int) {
	c.Kill(from)
	c.Record(plantest.Db0, epoch, to, standbys...)
	c.Pass(0)
}

func TestHandoverWaitsForTheEndOfATrial(t *testing.T) {
	for cause, move := range map[string]func(*plantest.CopySwarm){
		"move":  func(c *plantest.CopySwarm) { c.OrderMove("m1", stmt.Key{}) },
		"drain": func(c *plantest.CopySwarm) { c.Node(1).Draining = true },
	} {
		for disk, end := range map[string]func(*plantest.CopySwarm){
			"two": func(c *plantest.CopySwarm) { c.NotReady = ""; c.Pass(0) },
			"one": func(c *plantest.CopySwarm) { c.Now += time.Minute },
		} {
			t.Run(cause+" with disk "+disk, func(t *testing.T) {
				c := newTrial(t)
				c.Pass(0)
				move(c)
				c.Expect(0, "n1: launching hold standbys=23 voters=123")
				end(c)
				c.Expect(0, handedToSecond)
				c.Record(plantest.Db0, 2, 2, 1, 3)
				c.Pass(0)
				expectDisk(c, 2, disk)
			})
		}
	}
}

func TestReleaseIsNotUndoneOntoAnEmptyDiskAfterATakeover(t *testing.T) {
	c := newTrial(t)
	c.Pass(0)
	for holder := 2; holder <= 3; holder++ {
		takeOver(c, uint64(holder), holder-1, holder)
		c.Pass(time.Hour)
		expectDisk(c, holder, "two")
		if _, reason := explain.Status(c.World(), &c.Spec); !strings.Contains(reason, "not undone, because the previous disk stayed on n1") {
			t.Fatalf("the status says %q", reason)
		}
	}
	c.NotReady = ""
	c.Pass(0)
	c.Pass(0)
	if c.Hosts[3].Out.Claims[0].Release != (crdt.ReleaseState{}) {
		t.Errorf("the release is ready, but its state is %+v", c.Hosts[3].Out.Claims[0].Release)
	}
}

func TestReleaseIsUndoneAfterATakeoverWithThePreviousDisk(t *testing.T) {
	for name, before := range map[string]func(*plantest.CopySwarm){
		"the holder has not heard of the release": func(*plantest.CopySwarm) {},
		"the holder still fetches the pack": func(c *plantest.CopySwarm) {
			c.Hosts[1].Packs[secondPack] = plan.PackStatus{State: plan.Failed}
			c.Pass(0)
		},
		"the holder has undone the release": func(c *plantest.CopySwarm) { c.Pass(0); c.Pass(time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			c := newTrial(t)
			before(c)
			takeOver(c, 2, 1, 2, 3)
			c.Pass(time.Minute)
			expectDisk(c, 2, "one")
		})
	}
}

func TestAReleaseStaysUndoneIfTheFormerClaimIsGoneFirst(t *testing.T) {
	for name, leave := range map[string]func(*plantest.CopySwarm){
		"the holder yields before its successor plans": func(c *plantest.CopySwarm) {
			c.OrderMove("m1", stmt.Key{})
			c.Expect(0, handedToSecond)
			c.Record(plantest.Db0, 2, 2, 1, 3)
			for c.Step(c.Key(1), c.Hosts[1]) {
			}
		},
		"the holder is forgotten": func(c *plantest.CopySwarm) {
			c.Forget(1)
			c.Pass(0)
			c.Record(plantest.Db0, 2, 2, 3)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTrial(t)
			c.Pass(0)
			c.Pass(time.Minute)
			leave(c)
			if !c.World().MayUndo(&c.Spec) {
				t.Error("the standbys would drop the pack and the secrets of the release that serves")
			}
			c.Pass(0)
			expectDisk(c, 2, "one")
		})
	}
}
