package plan

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/testing/testtier"
)

func withVolumes(nodes, replicas int) *cluster {
	c := newCluster(nodes)
	for _, n := range c.nodes {
		n.reg.Labels = map[string]string{nodelabel.Disks: nodelabel.DisksKept, nodelabel.Volumes: nodelabel.VolumesKept}
	}
	c.ship("db", replicas, "p")
	c.change("db", "has volumes", func(s *appspec.Spec) { s.Labels = map[string]string{nodelabel.Volumes: nodelabel.VolumesKept} })
	c.run(time.Minute)
	return c
}

// While the node with the volumes does not answer, no node starts with empty ones, and the status
// names the missing node.
func TestNobodyTakesOverVolumes(t *testing.T) {
	c := withVolumes(3, 1)
	home := c.holder("db", 0)
	other := c.node(home%3 + 1)
	c.kill(home, true)
	c.run(20 * time.Minute)
	if got := c.serving("db"); got[0] != 0 {
		t.Fatalf("n%d has the volumes and is dead, but the nodes %v serve the replica\n%s", home, got, c.log.String())
	}
	spec := c.specs["db"]
	word, reason := Status(c.world(other), &spec)
	if word != Failure || !strings.Contains(reason, "which has its volumes and does not answer") {
		t.Errorf("%s: %s", word, reason)
	}
	if got := c.explain(other.id, "db"); !strings.Contains(got, "form node forget") {
		t.Errorf("explained as %s", got)
	}
	if got := c.world(other).AwaitedNodes(); len(got) != 1 || !got[c.node(home).reg.Key] {
		t.Errorf("the nodes that must not be forgotten are %v, want n%d", got, home)
	}
	c.start(home)
	c.run(time.Minute)
	if got := c.serving("db"); !slices.Equal(got, []int{home}) {
		t.Errorf("n%d has the volumes and is back, but the serving nodes are %v\n%s", home, got, c.log.String())
	}
	if len(c.bad) > 0 {
		t.Errorf("%v", c.bad)
	}
}

// A replica with volumes does not move away from them: neither when its node drains, nor
// when a better node joins, nor when its next release fails.
func TestReplicaWithVolumesDoesNotMove(t *testing.T) {
	testtier.NeedSlow(t)
	c := withVolumes(3, 2)
	c.hysteresis = time.Minute
	before := c.serving("db")
	drained := c.node(before[0])
	drained.reg.Draining = true
	c.add(4).reg.Labels = drained.reg.Labels
	c.add(5).reg.Labels = drained.reg.Labels
	c.run(10 * time.Minute)
	if got := c.serving("db"); !slices.Equal(got, before) {
		t.Fatalf("the replica with volumes moved from %v to %v\n%s", before, got, c.log.String())
	}
	for _, cl := range drained.claims {
		if !strings.Contains(cl.Reason, "its volumes are here") {
			t.Errorf("the draining node's reason is %q, want it to mention the volumes", cl.Reason)
		}
	}
	c.fails["broken"] = true
	c.change("db", "ships a broken release", func(s *appspec.Spec) { s.Pack = "broken"; s.NameDisk("new") })
	c.run(10 * time.Minute)
	c.change("db", "ships one that works", func(s *appspec.Spec) { s.Pack = "q"; s.NameDisk("newer") })
	c.run(time.Minute)
	if got := c.serving("db"); !slices.Equal(got, before) {
		t.Errorf("after a broken release the replica moved to %v\n%s", got, c.log.String())
	}
}

// A replica no longer waits for a node that was removed from the network.
func TestForgottenNodeHasNoVolumes(t *testing.T) {
	c := withVolumes(2, 1)
	home := c.holder("db", 0)
	c.kill(home, true)
	c.run(time.Minute)
	spec, w := c.specs["db"], c.world(c.node(3-home))
	if _, waits := w.deadVolumeHolder(&spec, w.Claims["db"], 0); !waits {
		t.Fatal("the replica does not wait for the dead node that has its volumes")
	}
	w.Nodes = slices.DeleteFunc(slices.Clone(w.Nodes), func(n crdt.Node) bool { return n.Key == c.node(home).key })
	if _, waits := w.deadVolumeHolder(&spec, w.Claims["db"], 0); waits {
		t.Error("the replica still waits for a node that was removed")
	}
}

func TestSandboxStaysWithItsFiles(t *testing.T) {
	c := newCluster(3)
	for _, n := range c.nodes {
		n.reg.Labels = map[string]string{nodelabel.Disks: nodelabel.DisksKept, nodelabel.Volumes: nodelabel.VolumesKept, nodelabel.Tasks: nodelabel.TasksRun}
	}
	c.ship("box", 1, "p")
	c.change("box", "is a sandbox", func(s *appspec.Spec) { s.Labels = map[string]string{nodelabel.Tasks: nodelabel.TasksRun} })
	c.run(time.Minute)
	home := c.holder("box", 0)
	expect := func(when string, node int) {
		t.Helper()
		c.run(5 * time.Minute)
		if !slices.Equal(c.serving("box"), []int{node}) {
			t.Fatalf("%s, the nodes %v serve it, want %d\n%s", when, c.serving("box"), node, c.log.String())
		}
	}
	c.kill(home, true)
	expect("while its node is down", 0)
	c.start(home)
	expect("after the node's return", home)
	c.node(home).reg.Draining = true
	expect("during a drain", home)
	if spec := c.specs["box"]; MoveRefusal(&spec, false) == "" {
		t.Error("its owner can move it away from its files")
	}
}
