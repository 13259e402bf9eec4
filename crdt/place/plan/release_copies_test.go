package plan

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// newTrial runs db on n1 with the disk "one". The release that follows has the disk "two", and is not ready.
func newTrial(t *testing.T) *copySwarm {
	c := newCopySwarm(t, 3)
	c.spec.Pack, c.spec.Disk = firstPack, "one"
	c.start(2, 3)
	previous := c.spec
	c.change(func(s *appspec.Spec) {
		s.Pack, s.Disk, c.notReady = secondPack, "two", "two"
		if err := s.SetFallback(&previous, nil, time.Minute); err != nil {
			t.Fatal(err)
		}
	})
	return c
}

func (c *copySwarm) expectDisk(id int, want string) {
	c.t.Helper()
	if got := c.hosts[id].vms["db-0"].Incarnation; got != want {
		c.t.Fatalf("n%d runs the disk %q, want %q: %s", id, got, want, c)
	}
}

func (c *copySwarm) takeOver(epoch uint64, from, to int, standbys ...int) {
	c.kill(from)
	c.record(db0, epoch, to, standbys...)
	c.pass(0)
}

func TestHandoverWaitsForTheEndOfATrial(t *testing.T) {
	for cause, move := range map[string]func(*copySwarm){
		"move":  func(c *copySwarm) { c.orderMove("m1", stmt.Key{}) },
		"drain": func(c *copySwarm) { c.node(1).Draining = true },
	} {
		for disk, end := range map[string]func(*copySwarm){
			"two": func(c *copySwarm) { c.notReady = ""; c.pass(0) },
			"one": func(c *copySwarm) { c.now += time.Minute },
		} {
			t.Run(cause+" with disk "+disk, func(t *testing.T) {
				c := newTrial(t)
				c.pass(0)
				move(c)
				c.expect(0, "n1: launching hold standbys=23 voters=123")
				end(c)
				c.expect(0, handedToSecond)
				c.record(db0, 2, 2, 1, 3)
				c.pass(0)
				c.expectDisk(2, disk)
			})
		}
	}
}

func TestReleaseIsNotUndoneOntoAnEmptyDiskAfterATakeover(t *testing.T) {
	c := newTrial(t)
	c.pass(0)
	for holder := 2; holder <= 3; holder++ {
		c.takeOver(uint64(holder), holder-1, holder)
		c.pass(time.Hour)
		c.expectDisk(holder, "two")
		if _, reason := Status(c.world(), &c.spec); !strings.Contains(reason, "not undone, because the previous disk stayed on n1") {
			t.Fatalf("the status says %q", reason)
		}
	}
	c.notReady = ""
	c.pass(0)
	c.pass(0)
	if c.hosts[3].out.Claims[0].Release != (crdt.ReleaseState{}) {
		t.Errorf("the release is ready, but its state is %+v", c.hosts[3].out.Claims[0].Release)
	}
}

func TestReleaseIsUndoneAfterATakeoverWithThePreviousDisk(t *testing.T) {
	for name, before := range map[string]func(*copySwarm){
		"the holder has not heard of the release": func(*copySwarm) {},
		"the holder still fetches the pack":       func(c *copySwarm) { c.hosts[1].packs[secondPack] = PackStatus{State: Failed}; c.pass(0) },
		"the holder has undone the release":       func(c *copySwarm) { c.pass(0); c.pass(time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			c := newTrial(t)
			before(c)
			c.takeOver(2, 1, 2, 3)
			c.pass(time.Minute)
			c.expectDisk(2, "one")
		})
	}
}

func TestAReleaseStaysUndoneIfTheFormerClaimIsGoneFirst(t *testing.T) {
	for name, leave := range map[string]func(*copySwarm){
		"the holder yields before its successor plans": func(c *copySwarm) {
			c.orderMove("m1", stmt.Key{})
			c.expect(0, handedToSecond)
			c.record(db0, 2, 2, 1, 3)
			for c.step(c.key(1), c.hosts[1]) {
			}
		},
		"the holder is forgotten": func(c *copySwarm) {
			c.forget(1)
			c.pass(0)
			c.record(db0, 2, 2, 3)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTrial(t)
			c.pass(0)
			c.pass(time.Minute)
			leave(c)
			if !c.world().MayUndo(&c.spec) {
				t.Error("the standbys would drop the pack and the secrets of the release that serves")
			}
			c.pass(0)
			c.expectDisk(2, "one")
		})
	}
}
