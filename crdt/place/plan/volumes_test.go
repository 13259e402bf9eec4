package plan_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/testing/testtier"
)

func withVolumes(nodes, replicas int) *plantest.Cluster {
	c := plantest.NewCluster(nodes)
	for _, n := range c.Nodes {
		n.Reg.Labels = map[string]string{nodelabel.Disks: nodelabel.DisksKept, nodelabel.Volumes: nodelabel.VolumesKept}
	}
	c.Ship("db", replicas, "p")
	c.Change("db", "has volumes", func(s *appspec.Spec) { s.Labels = map[string]string{nodelabel.Volumes: nodelabel.VolumesKept} })
	c.Run(time.Minute)
	return c
}

// While the node with the volumes does not answer, no node starts with empty ones, and the status
// names the missing node.
func TestNobodyTakesOverVolumes(t *testing.T) {
	c := withVolumes(3, 1)
	home := c.Holder("db", 0)
	other := c.Node(home%3 + 1)
	c.Kill(home, true)
	c.Run(20 * time.Minute)
	if got := serving(c, "db"); got[0] != 0 {
		t.Fatalf("n%d has the volumes and is dead, but the nodes %v serve the replica\n%s", home, got, c.Log.String())
	}
	spec := c.Specs["db"]
	word, reason := explain.Status(c.World(other), &spec)
	if word != explain.Failure || !strings.Contains(reason, "which has its volumes and does not answer") {
		t.Errorf("%s: %s", word, reason)
	}
	if got := c.Explain(other.ID, "db"); !strings.Contains(got, "form node forget") {
		t.Errorf("explained as %s", got)
	}
	if got := c.World(other).AwaitedNodes(); len(got) != 1 || !got[c.Node(home).Reg.Key] {
		t.Errorf("the nodes that must not be forgotten are %v, want n%d", got, home)
	}
	c.Start(home)
	c.Run(time.Minute)
	if got := serving(c, "db"); !slices.Equal(got, []int{home}) {
		t.Errorf("n%d has the volumes and is back, but the serving nodes are %v\n%s", home, got, c.Log.String())
	}
	if len(c.Bad) > 0 {
		t.Errorf("%v", c.Bad)
	}
}

// A replica with volumes does not move away from them: neither when its node drains, nor
// when a better node joins, nor when its next release fails.
func TestReplicaWithVolumesDoesNotMove(t *testing.T) {
	testtier.NeedSlow(t)
	c := withVolumes(3, 2)
	c.Hysteresis = time.Minute
	before := serving(c, "db")
	drained := c.Node(before[0])
	drained.Reg.Draining = true
	c.Add(4).Reg.Labels = drained.Reg.Labels
	c.Add(5).Reg.Labels = drained.Reg.Labels
	c.Run(10 * time.Minute)
	if got := serving(c, "db"); !slices.Equal(got, before) {
		t.Fatalf("the replica with volumes moved from %v to %v\n%s", before, got, c.Log.String())
	}
	for _, cl := range drained.Claims {
		if !strings.Contains(cl.Reason, "its volumes are here") {
			t.Errorf("the draining node's reason is %q, want it to mention the volumes", cl.Reason)
		}
	}
	c.Fails["broken"] = true
	c.Change("db", "ships a broken release", func(s *appspec.Spec) { s.Pack = "broken"; s.NameDisk("new") })
	c.Run(10 * time.Minute)
	c.Change("db", "ships one that works", func(s *appspec.Spec) { s.Pack = "q"; s.NameDisk("newer") })
	c.Run(time.Minute)
	if got := serving(c, "db"); !slices.Equal(got, before) {
		t.Errorf("after a broken release the replica moved to %v\n%s", got, c.Log.String())
	}
}

// A replica no longer waits for a node that was removed from the network.
func TestForgottenNodeHasNoVolumes(t *testing.T) {
	c := withVolumes(2, 1)
	home := c.Holder("db", 0)
	c.Kill(home, true)
	c.Run(time.Minute)
	spec, w := c.Specs["db"], c.World(c.Node(3-home))
	if _, waits := w.DeadVolumeHolder(&spec, w.Claims["db"], 0); !waits {
		t.Fatal("the replica does not wait for the dead node that has its volumes")
	}
	w.Nodes = slices.DeleteFunc(slices.Clone(w.Nodes), func(n crdt.Node) bool { return n.Key == c.Node(home).Key })
	if _, waits := w.DeadVolumeHolder(&spec, w.Claims["db"], 0); waits {
		t.Error("the replica still waits for a node that was removed")
	}
}

func TestSandboxStaysWithItsFiles(t *testing.T) {
	c := plantest.NewCluster(3)
	for _, n := range c.Nodes {
		n.Reg.Labels = map[string]string{nodelabel.Disks: nodelabel.DisksKept, nodelabel.Volumes: nodelabel.VolumesKept, nodelabel.Tasks: nodelabel.TasksRun}
	}
	c.Ship("box", 1, "p")
	c.Change("box", "is a sandbox", func(s *appspec.Spec) { s.Labels = map[string]string{nodelabel.Tasks: nodelabel.TasksRun} })
	c.Run(time.Minute)
	home := c.Holder("box", 0)
	expect := func(when string, node int) {
		t.Helper()
		c.Run(5 * time.Minute)
		if !slices.Equal(serving(c, "box"), []int{node}) {
			t.Fatalf("%s, the nodes %v serve it, want %d\n%s", when, serving(c, "box"), node, c.Log.String())
		}
	}
	c.Kill(home, true)
	expect("while its node is down", 0)
	c.Start(home)
	expect("after the node's return", home)
	c.Node(home).Reg.Draining = true
	expect("during a drain", home)
	if spec := c.Specs["box"]; world.MoveRefusal(&spec, false) == "" {
		t.Error("its owner can move it away from its files")
	}
}
