package plan

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// copiedSlot is what the nodes publish about the data of one slot. The zero value means that the
// slot has no copies.
type copiedSlot struct {
	slot       int
	parts      []crdt.Claim // of the origin that counts, by node
	origin     uint64
	generation uint64   // the highest that the parts know
	epoch      uint64   // of the newest record
	holder     stmt.Key // of the newest record
}

func (d copiedSlot) exists() bool { return len(d.parts) > 0 }

// partOf returns the part of a node, or an empty one.
func (d copiedSlot) partOf(node stmt.Key) *crdt.Copy {
	for _, c := range d.parts {
		if c.Node == node {
			return c.Copy
		}
	}
	return &crdt.Copy{}
}

// holderClaim returns the claim of the newest record's holder, unless that node has given it up.
func (d copiedSlot) holderClaim() (crdt.Claim, bool) {
	return lists.Find(d.parts, func(c crdt.Claim) bool { return c.Node == d.holder && !c.CopyOnly && c.Phase != crdt.ClaimDraining })
}

// peers returns the standbys and voters, as the latest holder that has published any sees them.
func (d copiedSlot) peers() []crdt.CopyPeer {
	last := &crdt.Copy{}
	for _, c := range d.parts {
		if (c.Node == d.holder && c.Copy.Holds || len(c.Copy.Peers) > 0) && c.Copy.Epoch >= last.Epoch {
			last = c.Copy
		}
	}
	return last.Peers
}

// peersWith returns the nodes that have one of the roles.
func peersWith(peers []crdt.CopyPeer, roles crdt.CopyRoles) (out []stmt.Key) {
	for _, p := range peers {
		if p.Is(roles) {
			out = append(out, p.Node)
		}
	}
	return out
}

// targetOf returns the node to which a holder moves its replica, or the zero key.
func targetOf(holder *crdt.Copy) stmt.Key {
	for _, peer := range holder.Peers {
		if peer.Is(crdt.Target) {
			return peer.Node
		}
	}
	return stmt.Key{}
}

func (w World) copiedSlot(s *appspec.Spec, slot int) copiedSlot {
	parts := w.Copies[s.ID]
	if len(parts) == 0 {
		return copiedSlot{}
	}
	return summarizeParts(parts, w.Claims[s.ID], slot)
}

// summarizeParts finds the data that counts for a slot. There are several origins if both sides of a
// partition began the replica, or if a node was away while the copying ended and began again.
func summarizeParts(parts, claims []crdt.Claim, slot int) copiedSlot {
	d := copiedSlot{slot: slot}
	for _, c := range parts {
		if c.Slot == slot && cmp.Or(cmp.Compare(c.Copy.Generation, d.generation), cmp.Compare(c.Copy.Origin, d.origin)) > 0 {
			d.generation, d.origin = c.Copy.Generation, c.Copy.Origin
		}
	}
	d.parts = lists.Filter(parts, func(c crdt.Claim) bool { return c.Slot == slot && c.Copy.Origin == d.origin })
	slices.SortFunc(d.parts, func(a, b crdt.Claim) int { return a.Node.Compare(b.Node) })
	for _, c := range d.parts {
		if c.Copy.Epoch > d.epoch {
			d.epoch, d.holder = c.Copy.Epoch, c.Copy.Holder
		}
	}
	// A holder raises its generation when the copying ends. Remaining parts are from absent nodes.
	if slices.ContainsFunc(claims, func(c crdt.Claim) bool {
		return c.Slot == slot && c.Copy == nil && c.Generation > d.generation && c.Phase != crdt.ClaimFailed && c.Phase != crdt.ClaimDraining
	}) {
		return copiedSlot{slot: slot}
	}
	return d
}

// isAbandoned reports whether the holder and all usable copies are on nodes that were forgotten.
func (w World) isAbandoned(d copiedSlot) bool {
	return w.nodeRecord(d.holder) == nil && !slices.ContainsFunc(d.parts, func(c crdt.Claim) bool { return c.Copy.Whole })
}

// isAbsent reports whether a node is dead or no longer known.
func (w World) isAbsent(k stmt.Key) bool { return w.isDead(k) || w.nodeRecord(k) == nil }

// liveHolder returns the claim of a copied slot's holder, if that node answers and is not to be left for its disk.
func (w World) liveHolder(d copiedSlot) (crdt.Claim, bool) {
	c, ok := d.holderClaim()
	return c, ok && !w.isDead(c.Node) && !w.isHolderSick(d)
}

// parkingRefusal explains why a node could not hold a copied slot now, even without running it. The text
// follows the node's name, and is empty if the node could.
func (w World) parkingRefusal(s *appspec.Spec, d copiedSlot, k stmt.Key) string {
	switch n := w.nodeRecord(k); {
	case n == nil:
		return "is not a node of this network"
	case w.isOut(k):
		return w.whyOut(k)
	case w.isDataExcluded(s, n):
		return "may not run it: " + w.ineligibleReason(n, s)
	case slices.ContainsFunc(w.Claims[s.ID], func(c crdt.Claim) bool {
		return c.Node == k && (c.Slot != d.slot || c.Phase != crdt.ClaimFailed)
	}):
		return "runs a replica of the instance already"
	}
	return ""
}

// takeoverRefusal is parkingRefusal for a node that is to run the replica too. used is the node's usage.
func (w World) takeoverRefusal(s *appspec.Spec, d copiedSlot, k stmt.Key, used crdt.Resources) string {
	if why := w.parkingRefusal(s, d, k); why != "" {
		return why
	}
	n, part := w.nodeRecord(k), d.partOf(k)
	if why := w.ineligibleReason(n, s); why != "" {
		return "may not run it: " + why
	}
	need := place.Room(*s)
	if part.HasCopy {
		need.Disk, used.Disk = 0, 0
	}
	if why := cmp.Or(shortfallReason(n, used, need), w.limitReason(n, s, need)); why != "" {
		return "has no room: " + why
	}
	return ""
}

// takeoverTurns returns the nodes that have a usable copy and could run the replica, in turn.
func (w World) takeoverTurns(s *appspec.Spec, d copiedSlot, usedBy func(stmt.Key) crdt.Resources) []stmt.Key {
	able := func(n *crdt.Node) bool {
		return d.partOf(n.Key).Whole && w.takeoverRefusal(s, d, n.Key, usedBy(n.Key)) == ""
	}
	var out []stmt.Key
	ranked := w
	if w.Ranks == nil { // without a cache, ranking all nodes would be slow in a large swarm
		ranked.Nodes = nil
		for _, c := range d.parts {
			if n := w.nodeRecord(c.Node); n != nil {
				ranked.Nodes = append(ranked.Nodes, *n)
			}
		}
	}
	for i := range ranked.rankedNodes(s, able) {
		out = append(out, ranked.Nodes[i].Key)
	}
	w.sortTurns(s, d, out)
	return out
}

// sortTurns puts the nodes of the record first, and those that are draining or have failed last. A node that is not
// in the record first gets the missing writes from the others.
func (w World) sortTurns(s *appspec.Spec, d copiedSlot, turns []stmt.Key) {
	class := func(k stmt.Key) (n int) {
		if w.nodeRecord(k).Draining || d.partOf(k).FailedAt >= max(s.Generation, 1) {
			n += 2
		}
		if part := d.partOf(k); !part.Listed || part.Epoch < d.epoch {
			n++
		}
		return n
	}
	slices.SortStableFunc(turns, func(a, b stmt.Key) int { return cmp.Compare(class(a), class(b)) })
}

// copyMembers returns the nodes that have a part in a slot of s, or are wanted for one. It may repeat a
// node.
func (w World) copyMembers(s *appspec.Spec) (out []stmt.Key) {
	for _, c := range w.Copies[s.ID] {
		out = append(out, c.Node)
		for _, peer := range c.Copy.Peers {
			if w.nodeRecord(peer.Node) != nil {
				out = append(out, peer.Node)
			}
		}
	}
	return out
}

// isCopied reports whether any node has a part in a slot's data. No node may claim it as vacant.
func (w World) isCopied(s *appspec.Spec, slot int) bool {
	d := w.copiedSlot(s, slot)
	return d.exists() && !w.isGivenUp(s, d)
}
