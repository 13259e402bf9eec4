package plantest

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/golden"
)

// SettledFleet returns a swarm in which each instance has three replicas on its best-ranked nodes.
func SettledFleet(nodes, instances int) world.World {
	w := world.World{
		Claims: map[string][]crdt.Claim{}, Dead: map[stmt.Key]time.Duration{},
		MayRun: func(*appspec.Spec, stmt.Key) bool { return true },
	}
	for i := range nodes {
		w.Nodes = append(w.Nodes, crdt.Node{
			Key: stmt.Key{byte(i >> 8), byte(i), 1}, Total: crdt.Resources{CPUs: 32, Memory: 256 << 30, Disk: 4 << 40},
		})
	}
	w.Ranks = &world.Ranks{}
	for i := range instances {
		s := appspec.Spec{
			ID: fmt.Sprintf("i%05d", i), Generation: 1,
			Name: "web", Replicas: 3,
			Pack: fmt.Sprintf("p%d", i), VCPU: 1, MemoryBytes: 512 << 20, DiskBytes: 5 << 30,
			Phase: appspec.PhaseRunning,
		}
		w.Instances = append(w.Instances, s)
		for slot, at := range BestNodes(w, &s, 3) {
			w.Claims[s.ID] = append(w.Claims[s.ID], crdt.Claim{
				Node: w.Nodes[at].Key, Instance: s.ID, Slot: slot, Generation: 1, Phase: crdt.ClaimRunning, Ready: true,
				Pack: s.Pack, SpecGeneration: 1, StartedAt: 1,
			})
		}
	}
	return w
}

// Explain renders a node's explanation of an instance.
func (c *Cluster) Explain(node int, id string) string {
	n := c.Node(node)
	w := c.World(n)
	spec := c.Specs[id]
	e := explain.Placement(plan.Input{
		Now: Epoch + c.Now, Self: n.Key, World: w, Timers: n.Timers, Accepts: n.accepted, Hysteresis: c.Hysteresis,
	}, &spec)
	var b strings.Builder
	fmt.Fprintf(&b, "%v, n%d of %s:\n", c.Now, node, id)
	for _, s := range e.Slots {
		fmt.Fprintf(&b, "  %d  keeper ", s.Slot)
		if s.Keeper.IsZero() {
			b.WriteString("nobody")
		} else {
			b.WriteString(c.Name(s.Keeper))
		}
		b.WriteString(", rank")
		for _, k := range s.Rank {
			b.WriteString(" " + c.Name(k))
		}
		if s.Due > 0 {
			fmt.Fprintf(&b, ", due in %v", s.Due-e.Now)
		}
		b.WriteString("\n")
		for _, why := range s.Why {
			b.WriteString("     " + why + "\n")
		}
	}
	for _, j := range e.Nodes {
		fmt.Fprintf(&b, "  %s  weight %d domain %q %s\n", c.Name(j.Node), j.Weight, j.Domain, j.Reason)
	}
	fmt.Fprintf(&b, "  %d takeovers, %d MiB, %d moves in %v\n", e.Budget.Takeovers, e.Budget.RepairBytes>>20, e.Budget.Moves, e.Budget.Window)
	out := b.String()
	for _, o := range c.Nodes {
		out = strings.ReplaceAll(out, o.Key.String(), c.Name(o.Key))
		out = strings.ReplaceAll(out, o.Key.Short(), c.Name(o.Key))
	}
	return out
}

// SetTerms publishes an operator's terms, and makes the node follow them.
func (n *SimNode) SetTerms(terms nodelabel.Terms) {
	maps.DeleteFunc(n.Reg.Labels, func(k, _ string) bool { return strings.HasPrefix(k, "formd.refuses") })
	n.Reg.Labels = maps.Clone(n.Reg.Labels)
	maps.Copy(n.Reg.Labels, terms.Labels())
	n.refuses = func(s *appspec.Spec) (string, bool) { return nodelabel.RefusalIn(n.Reg.Labels, s) }
}

// ConfidentialWorld has five nodes with SEV-SNP. Node 1 runs the only replica of a confidential instance.
func ConfidentialWorld() (world.World, *appspec.Spec) {
	w, s := World3()
	w.Nodes = append(w.Nodes, crdt.Node{Key: stmt.Key{4}}, crdt.Node{Key: stmt.Key{5}})
	for i := range w.Nodes {
		w.Nodes[i].Total, w.Nodes[i].Labels = w.Nodes[0].Total, map[string]string{nodelabel.Confidential: nodelabel.ConfidentialRun, nodelabel.TEE: nodelabel.TEESNP}
	}
	s.Replicas, s.Grant, s.Labels = 1, &appspec.Grant{}, map[string]string{nodelabel.Confidential: nodelabel.ConfidentialRun, nodelabel.TEE: nodelabel.TEESNP}
	w.Claims[s.ID] = []crdt.Claim{ClaimOf(1, 0, crdt.ClaimRunning, true)}
	return w, s
}

// AddCopies gives the replica a standby on node 2, and the voters 1, 3 and 4.
func AddCopies(w *world.World, s *appspec.Spec) {
	s.Replicate, s.Voters = appspec.ReplicateSync, []stmt.Key{{1}, {3}, {4}}
	holder := ClaimOf(1, 0, crdt.ClaimRunning, true)
	holder.Copy = &crdt.Copy{Generation: holder.Generation, Peers: []crdt.CopyPeer{{Node: stmt.Key{2}, Roles: crdt.ListedStandby}}}
	w.Copies = map[string][]crdt.Claim{s.ID: {holder}}
}

// ShipWithContract ships an instance under a partition contract, with the given nodes as voters.
func (c *Cluster) ShipWithContract(contract, id string, replicas int, voters ...int) {
	c.Ship(id, replicas, "p1")
	s := c.Specs[id]
	s.Partition = contract
	for _, v := range voters {
		s.Voters = append(s.Voters, c.Node(v).Key)
	}
	c.Specs[id] = s
	c.Logf("its contract is %s, its voters n%v", contract, voters)
}

// Holder is the node that serves a slot, 0 for none.
func (c *Cluster) Holder(id string, slot int) int {
	for _, n := range c.Nodes {
		if cl, ok := n.Claims[plan.Slot{Instance: id, Slot: slot}]; ok && n.Up && cl.Ready {
			return n.ID
		}
	}
	return 0
}

// CheckTranscript compares got with a file in testdata. The file's first line is its title.
func CheckTranscript(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name+".txt")
	title := "# " + name
	if old, err := os.ReadFile(path); err == nil && strings.HasPrefix(string(old), "# ") {
		title, _, _ = strings.Cut(string(old), "\n")
	}
	golden.Check(t, path, title+"\n"+got)
}

// World3 has three equal nodes and one instance of two replicas.
func World3() (world.World, *appspec.Spec) {
	w := world.World{
		Claims: map[string][]crdt.Claim{}, Dead: map[stmt.Key]time.Duration{},
		MayRun: func(*appspec.Spec, stmt.Key) bool { return true },
		Instances: []appspec.Spec{{
			ID: "web", Owner: stmt.Key{99}, Generation: 3,
			Name: "web", Replicas: 2,
			Pack: "p1", VCPU: 1, MemoryBytes: 1 << 30, DiskBytes: 1 << 30,
			Phase: appspec.PhaseRunning,
		}},
	}
	for i := range byte(3) {
		w.Nodes = append(w.Nodes, crdt.Node{Key: stmt.Key{i + 1}, Total: crdt.Resources{CPUs: 2, Memory: 2 << 30, Disk: 10 << 30}})
	}
	return w, &w.Instances[0]
}

func ClaimOf(node byte, slot int, phase crdt.ClaimPhase, ready bool) crdt.Claim {
	return crdt.Claim{
		Node: stmt.Key{node}, Instance: "web", Slot: slot, Generation: 1, SpecGeneration: 3, Phase: phase, Ready: ready, Pack: "p1",
	}
}

// BestNodes returns the positions of the n available nodes that rank best for s.
func BestNodes(w world.World, s *appspec.Spec, n int) (best []int) {
	for at := range w.RankedNodes(s, w.IsAvailable) {
		best = append(best, at)
		if len(best) == n {
			break
		}
	}
	return best
}
