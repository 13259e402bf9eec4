package world

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

// Index lists, for one World, the instances that each node must examine. A node has nothing to
// decide about the others. Building it visits all instances once; after that, the cost of a plan
// depends on the node's own instances and not on instances × nodes. It is only a cache: all results
// are the same without it.
//
// It depends on the World, including World.Dead, and on no other state of a node. It is safe for
// concurrent use.
type Index struct {
	position    map[string]int        // position in World.Instances, by ID
	global      []int                 // instances that concern every node: a slot is vacant, or voters count
	relevant    map[stmt.Key][]int    // instances that a node claims, ranks for or is a spare of; ascending
	watched     map[stmt.Key][]int    // instances whose holders a node may have to replace
	strays      map[stmt.Key][]string // unknown instances that a node has claims on
	used        map[stmt.Key]crdt.Resources
	anyDraining bool // a live node is draining
	anyLimits   bool // the operator of a node limits other owners
	anyCopies   bool // an instance in global has copied slots

	entries []indexEntry // by position

	needs   []crdt.Resources    // the distinct sizes of replicas
	full    map[stmt.Key]string // for each node that lacks room, a flag per entry of needs
	digests sharedDigests
}

// indexEntry lists the nodes that must examine one instance.
type indexEntry struct {
	claims               []crdt.Claim // the claims that the entry was computed from
	parts                []crdt.Claim // and the parts of copied slots
	relevantTo, watchers []stmt.Key
	isGlobal             bool
	digest               Digest // of the instance and its claims; zero unless World.Stamped
}

// WithIndex returns w with an Index, which makes repeated planning cheap. Afterwards only Seen may
// change; if Dead changes, call it again. before is an earlier World of the same crdt.State, or the
// zero World. Its entries are reused where their inputs are unchanged.
func (w World) WithIndex(before World) World {
	w.index = nil
	b := &Index{
		position: make(map[string]int, len(w.Instances)), relevant: map[stmt.Key][]int{}, watched: map[stmt.Key][]int{},
		strays: map[stmt.Key][]string{}, used: w.UsageByNode(),
	}
	if w.Ranks == nil {
		w.Ranks = &Ranks{}
	}
	for i := range w.Nodes {
		n := &w.Nodes[i]
		b.anyDraining = b.anyDraining || n.Draining && !w.IsDead(n.Key)
	}
	w.shares = w.sharesByNode()
	b.anyLimits = len(w.shares) > 0
	sameNodes := before.index != nil && nodesRankAlike(before.Nodes, w.Nodes)
	b.findFullNodes(w, before, sameNodes)
	survey := &Survey{World: w, Usage: b.used}
	same := sameNodes && w.hasSameRankings(before, b)
	b.entries = make([]indexEntry, len(w.Instances))
	for i := range w.Instances {
		s, c := &w.Instances[i], &b.entries[i]
		b.position[s.ID] = i
		old := before.cachedEntry(s)
		known := old != nil && isSameSlice(old.claims, w.Claims[s.ID]) && (len(old.parts)+len(w.Copies[s.ID]) == 0 || isSameSlice(old.parts, w.Copies[s.ID]))
		if same && known {
			*c = *old
		} else if !w.mayConcern(s, w.IndexFor) {
			*c = indexEntry{claims: w.Claims[s.ID], parts: w.Copies[s.ID]}
		} else {
			*c = survey.computeEntry(i)
		}
		switch {
		case !w.Stamped:
		case known && before.Stamped:
			c.digest = old.digest
		default:
			c.digest = digestOf(*s, w.Claims[s.ID])
		}
		for _, k := range c.relevantTo {
			addPosition(b.relevant, k, i)
		}
		for _, k := range c.watchers {
			addPosition(b.watched, k, i)
		}
		b.anyCopies = b.anyCopies || len(c.parts) > 0 && c.isGlobal
		if c.isGlobal {
			b.global = append(b.global, i)
		}
	}
	for id, claims := range w.Claims { // any order: each list is sorted
		if _, exists := b.position[id]; exists {
			continue
		}
		for _, c := range claims {
			if !slices.Contains(b.strays[c.Node], id) {
				b.strays[c.Node] = append(b.strays[c.Node], id)
			}
		}
	}
	for _, ids := range b.strays { // any order: entries are independent
		slices.Sort(ids)
	}
	if w.Stamped {
		b.computeDigests(w, before, sameNodes && before.Stamped)
	}
	w.index = b
	return w
}

// mayConcern reports, without a ranking, whether a node could have anything to decide about s. The zero
// key stands for all nodes.
func (w World) mayConcern(s *appspec.Spec, node stmt.Key) bool {
	n := w.NodeRecord(node)
	if n == nil || w.MayRun(s, node) && nodelabel.Welcomes(n.Labels, s) || slices.Contains(s.Voters, node) {
		return true
	}
	isOwn := func(c crdt.Claim) bool { return c.Node == node }
	return slices.ContainsFunc(w.Claims[s.ID], isOwn) || slices.ContainsFunc(w.Copies[s.ID], isOwn) || slices.Contains(w.copyMembers(s), node)
}

// computeEntry finds the nodes that must examine instance i. A View allocates a new list of claims
// whenever it rebuilds an instance, so the same list means the same instance.
//
// v has no Own, so it counts each node's usage from claims alone. That is safe: a node that counts
// its own usage never finds less, and so never ranks higher.
func (v *Survey) computeEntry(i int) indexEntry {
	w, all := v.World, &v.World.Instances[i]
	s, claims := ActiveSpec(all), w.Claims[all.ID]
	out := indexEntry{claims: claims, parts: w.Copies[all.ID], isGlobal: CountsVoters(all)}
	for _, c := range claims {
		out.relevantTo = append(out.relevantTo, c.Node)
	}
	for _, at := range firstN(w.RankedNodes(all, w.IsAvailable), interestDepth+all.Replicas) {
		out.watchers = append(out.watchers, w.Nodes[at].Key)
	}
	if CountsVoters(all) {
		out.watchers = append(out.watchers, out.relevantTo...)
	}
	members := w.copyMembers(all)
	out.relevantTo, out.watchers = append(out.relevantTo, members...), append(out.watchers, members...)
	for slot := range s.Replicas {
		_, _, moves := w.UnclaimedMove(s, claims, slot)
		out.isGlobal = out.isGlobal || moves || len(w.SlotHolders(s, claims, slot)) == 0
	}
	if out.isGlobal {
		return out
	}
	if to, _, ok := v.FindMove(s, claims); ok {
		out.relevantTo = append(out.relevantTo, to)
	}
	out.relevantTo = append(out.relevantTo, w.SpareNodes(all, claims)...)
	return out
}

// hasSameRankings reports whether the nodes rank as in before for every instance, and have room for
// the same sizes. The caller has checked nodesRankAlike.
func (w World) hasSameRankings(before World, b *Index) bool {
	return before.Members == w.Members && before.AmongStrangers == w.AmongStrangers && before.IndexFor == w.IndexFor &&
		maps.EqualFunc(before.Dead, w.Dead, func(a, b time.Duration) bool { return true }) &&
		slices.Equal(before.index.needs, b.needs) && maps.Equal(before.index.full, b.full)
}

// findFullNodes records which nodes lack room for which replica sizes. sameNodes is the result of
// nodesRankAlike for w and before.
func (b *Index) findFullNodes(w, before World, sameNodes bool) {
	seen := map[crdt.Resources]bool{}
	for i := range w.Instances {
		if need := place.Room(w.Instances[i]); !seen[need] {
			seen[need] = true
			b.needs = append(b.needs, need)
		}
	}
	slices.SortFunc(b.needs, compareResources)
	b.full = map[stmt.Key]string{}
	known := sameNodes && slices.Equal(before.index.needs, b.needs)
	for k, used := range b.used { // any order: entries are independent
		if used == (crdt.Resources{}) { // like a node without claims; see ClaimedRoom
			continue
		}
		if known && before.index.used[k] == used {
			if was, full := before.index.full[k]; full {
				b.full[k] = was
			}
			continue
		}
		n := w.NodeRecord(k)
		if n == nil {
			continue
		}
		which := make([]byte, len(b.needs))
		for i, need := range b.needs {
			if shortfallReason(n, used, need) != "" {
				which[i] = 1
			}
		}
		if bytes.IndexByte(which, 1) >= 0 {
			b.full[k] = string(which)
		}
	}
}

func compareResources(a, b crdt.Resources) int {
	return cmp.Or(cmp.Compare(a.CPUs, b.CPUs), cmp.Compare(a.Memory, b.Memory), cmp.Compare(a.Disk, b.Disk))
}

// nodesRankAlike reports whether two lists have the same nodes, equal in all that affects ranking.
func nodesRankAlike(a, b []crdt.Node) bool {
	if len(a) != len(b) {
		return false
	}
	if isSameSlice(a, b) {
		return true
	}
	for i := range a {
		if x, y := &a[i], &b[i]; x.Key != y.Key || x.Operator != y.Operator || x.Total != y.Total || x.Draining != y.Draining || x.Full != y.Full ||
			x.Region != y.Region || x.GPU != y.GPU || !maps.Equal(x.Labels, y.Labels) {
			return false
		}
	}
	return true
}

// cachedEntry returns the index entry of s, or nil if there is none for this version of s.
func (w World) cachedEntry(s *appspec.Spec) *indexEntry {
	if w.index == nil {
		return nil
	}
	i, exists := w.index.position[s.ID]
	if !exists || w.Instances[i].Generation != s.Generation || w.Instances[i].Epoch != s.Epoch {
		return nil
	}
	return &w.index.entries[i]
}

// isSameSlice reports whether a and b are the same non-empty slice in memory.
func isSameSlice[T any](a, b []T) bool { return len(a) > 0 && len(a) == len(b) && &a[0] == &b[0] }

func addPosition(to map[stmt.Key][]int, k stmt.Key, i int) {
	if l := to[k]; len(l) == 0 || l[len(l)-1] != i {
		to[k] = append(l, i)
	}
}

// RelevantInstances yields the positions of the instances that k must examine, ascending. It includes the known
// instances among the IDs in also.
func (w *World) RelevantInstances(k stmt.Key, also ...string) func(func(int) bool) {
	if w.index == nil {
		return upTo(len(w.Instances))
	}
	relevant := mergeSorted(w.index.relevant[k], w.index.global)
	if len(also) == 0 {
		return relevant
	}
	all := slices.Collect(relevant)
	for _, id := range also {
		if i, known := w.index.position[id]; known {
			all = append(all, i)
		}
	}
	slices.Sort(all)
	return slices.Values(slices.Compact(all))
}

// DrainingNodes returns the live nodes that are draining, sorted.
func (w *World) DrainingNodes() (out []stmt.Key) {
	if w.index != nil && !w.index.anyDraining {
		return nil
	}
	for i := range w.Nodes {
		if n := &w.Nodes[i]; n.Draining && !w.IsDead(n.Key) {
			out = append(out, n.Key)
		}
	}
	return out
}

// watchedInstances yields the positions of the instances whose holders k may have to replace, or
// whose voters it counts.
func (w *World) watchedInstances(k stmt.Key) func(func(int) bool) {
	if w.index == nil {
		return upTo(len(w.Instances))
	}
	return slices.Values(w.index.watched[k])
}

// InstanceExists returns a function that reports whether an instance is in w. Without an index,
// building the function takes time linear in the number of instances.
func (w World) InstanceExists() func(id string) bool {
	at := map[string]int{}
	if w.index != nil {
		at = w.index.position
	} else {
		for i := range w.Instances {
			at[w.Instances[i].ID] = i
		}
	}
	return func(id string) bool { _, exists := at[id]; return exists }
}

func upTo(n int) func(func(int) bool) {
	return func(yield func(int) bool) {
		for i := range n {
			if !yield(i) {
				return
			}
		}
	}
}

func mergeSorted(a, b []int) func(func(int) bool) {
	return func(yield func(int) bool) {
		for len(a) > 0 || len(b) > 0 {
			var next int
			switch {
			case len(b) == 0 || len(a) > 0 && a[0] < b[0]:
				next, a = a[0], a[1:]
			case len(a) == 0 || b[0] < a[0]:
				next, b = b[0], b[1:]
			default:
				next, a, b = a[0], a[1:], b[1:]
			}
			if !yield(next) {
				return
			}
		}
	}
}

// Recount renews the caches after a change of the claims.
func (w *World) Recount() {
	w.used, w.shares, w.index = nil, nil, nil
	*w = w.Counted()
}
