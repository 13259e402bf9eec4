package des

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/chance"
)

// worldView is the planning input from one View. All nodes with that state share it.
type worldView struct {
	view    *crdt.View
	world   world.World
	roster  *roster
	alien   map[stmt.Key]bool // nodes with claims on instances that the view lacks
	voters  []stmt.Key        // of all instances
	indexed map[uint64]world.World
	before  *worldView // of this state's previous version, or nil
}

// roster is the node list for the detectors, shared by all views that have the same.
type roster struct {
	keys   []stmt.Key
	epochs map[stmt.Key]uint64 // boot epochs
}

// nodeList is a list of node records, shared by all views that have the same.
type nodeList struct {
	of []crdt.Node
	*roster
}

// maxNodeLists limits the cache of node lists. Dropping one only costs time.
const maxNodeLists = 8

func (s *Sim) nodeListOf(nodes []crdt.Node) nodeList {
	for _, l := range s.nodeLists {
		if len(l.of) == len(nodes) && (len(nodes) == 0 || &l.of[0] == &nodes[0] || slices.EqualFunc(l.of, nodes, sameNode)) {
			return l
		}
	}
	l := nodeList{of: nodes, roster: s.rosterOf(nodes)}
	s.nodeLists = append(s.nodeLists[max(0, len(s.nodeLists)-maxNodeLists+1):], l)
	return l
}

func (s *Sim) rosterOf(nodes []crdt.Node) *roster {
	for _, l := range s.nodeLists {
		if slices.EqualFunc(l.of, nodes, func(a, b crdt.Node) bool { return a.Key == b.Key && a.Epoch == b.Epoch }) {
			return l.roster
		}
	}
	r := &roster{epochs: make(map[stmt.Key]uint64, len(nodes))}
	for i := range nodes {
		r.keys = append(r.keys, nodes[i].Key)
		r.epochs[nodes[i].Key] = nodes[i].Epoch
	}
	return r
}

// sameNode compares two node records. Epoch and Seq would be enough, unless a node has equivocated.
func sameNode(a, b crdt.Node) bool {
	return a.Key == b.Key && a.Epoch == b.Epoch && a.Seq == b.Seq && a.Total == b.Total && a.Draining == b.Draining &&
		a.Operator == b.Operator && a.Region == b.Region && a.GPU == b.GPU && a.Version == b.Version && a.Restarts == b.Restarts &&
		maps.Equal(a.Labels, b.Labels) && slices.Equal(a.Holds, b.Holds)
}

// indexedWorld returns the World for nodes that have confirmed these nodes dead. print identifies
// that set, so the index is built once for all of them.
func (w *worldView) indexedWorld(ranks *world.Ranks, dead map[stmt.Key]time.Duration, print uint64) world.World {
	b, made := w.indexed[print]
	if !made {
		b = w.world
		b.Ranks, b.Dead = ranks, maps.Clone(dead)
		var before world.World
		if w.before != nil {
			before = w.before.indexed[print]
		}
		b = b.WithIndex(before)
		w.indexed[print] = b
	}
	return b
}

// deadPrint identifies the set of nodes that n has confirmed dead.
func (n *node) deadPrint() uint64 {
	var sum uint64
	for k := range n.dead { // any order: the sum commutes
		sum += chance.Mix(useWorld, uint64(n.sim.index[k])+1)
	}
	return sum
}

func (n *node) currentView() *worldView {
	if n.sim.cfg.Mutant == StaleViews && n.i%4 == 0 {
		if n.staleView == nil {
			n.staleView = n.sim.viewOf(n.shared)
		}
		return n.staleView
	}
	return n.sim.viewOf(n.shared)
}

func (s *Sim) viewOf(h *sharedState) *worldView {
	if h.world != nil {
		return h.world
	}
	v := h.state.View()
	w := &worldView{view: v, world: world.Of(v, stmt.Key{}, nil), alien: map[stmt.Key]bool{}, indexed: map[uint64]world.World{}}
	nodes := s.nodeListOf(v.Nodes())
	w.world.Nodes, w.world.Stamped, w.roster = nodes.of, true, nodes.roster
	for _, c := range v.Unlisted() {
		w.alien[c.Node] = true
	}
	for _, spec := range v.Instances() {
		if !v.OwnerAllowed(spec.Owner) {
			for _, c := range v.Claims(spec.ID) {
				w.alien[c.Node] = true
			}
		}
	}
	for i := range w.world.Instances {
		w.voters = append(w.voters, w.world.Instances[i].Voters...)
	}
	slices.SortFunc(w.voters, stmt.Key.Compare)
	w.voters = slices.Compact(w.voters)
	if w.before = h.past; w.before != nil {
		w.before.before = nil
	}
	h.world, h.past = w, w
	return w
}

func (n *node) planWorld() world.World {
	w := n.currentView()
	switch {
	case w.alien[n.key]:
		return n.withProbeResults(world.Of(w.view, n.key, n.dead))
	case n.sim.cfg.Mutant == NoVoters: // its dead set differs from the node's
		return n.withProbeResults(w.world)
	}
	return n.withProbeResults(w.indexedWorld(&n.sim.ranks, n.dead, n.deadPrint()))
}

func (n *node) unindexedWorld() world.World {
	return n.withProbeResults(world.Of(n.currentView().view, n.key, n.dead))
}

func (n *node) withProbeResults(w world.World) world.World {
	w.Ranks = &n.sim.ranks // shared; it is only a cache
	w.Dead = n.dead
	if voters := n.currentView().voters; len(voters) > 0 {
		w.Seen = make(map[stmt.Key]bool, len(voters))
		for _, k := range voters {
			w.Seen[k] = k == n.key || n.seesNode(k) || n.sim.cfg.Mutant == NoVoters
		}
		if n.sim.cfg.Mutant == NoVoters {
			w.Dead = maps.Clone(n.dead)
			maps.DeleteFunc(w.Dead, func(k stmt.Key, _ time.Duration) bool { return slices.Contains(voters, k) })
		}
	}
	return w
}

func claimedResources(w world.World, claims []crdt.Claim) crdt.Resources {
	var sum crdt.Resources
	for _, c := range claims {
		i, ok := slices.BinarySearchFunc(w.Instances, c.Instance, func(s appspec.Spec, id string) int { return cmp.Compare(s.ID, id) })
		if !ok || c.Phase == crdt.ClaimFailed {
			continue
		}
		r := place.Need(w.Instances[i])
		sum.CPUs, sum.Memory, sum.Disk = sum.CPUs+r.CPUs, sum.Memory+r.Memory, sum.Disk+r.Disk
	}
	return sum
}
