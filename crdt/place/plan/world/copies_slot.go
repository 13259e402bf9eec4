package world

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// CopiedSlot is what the nodes publish about the data of one slot. The zero value means that the
// slot has no copies.
type CopiedSlot struct {
	Slot       int
	Parts      []crdt.Claim // of the origin that counts, by node
	Origin     uint64
	Generation uint64   // the highest that the parts know
	Epoch      uint64   // of the newest record
	Holder     stmt.Key // of the newest record
}

// Exists reports whether the slot has copies.
func (d CopiedSlot) Exists() bool { return len(d.Parts) > 0 }

// PartOf returns the part of a node, or an empty one.
func (d CopiedSlot) PartOf(node stmt.Key) *crdt.Copy {
	for _, c := range d.Parts {
		if c.Node == node {
			return c.Copy
		}
	}
	return &crdt.Copy{}
}

// HolderClaim returns the claim of the newest record's holder, unless that node has given it up.
func (d CopiedSlot) HolderClaim() (crdt.Claim, bool) {
	return lists.Find(d.Parts, func(c crdt.Claim) bool { return c.Node == d.Holder && !c.CopyOnly && c.Phase != crdt.ClaimDraining })
}

// Peers returns the standbys and voters, as the latest holder that has published any sees them.
func (d CopiedSlot) Peers() []crdt.CopyPeer {
	last := &crdt.Copy{}
	for _, c := range d.Parts {
		if (c.Node == d.Holder && c.Copy.Holds || len(c.Copy.Peers) > 0) && c.Copy.Epoch >= last.Epoch {
			last = c.Copy
		}
	}
	return last.Peers
}

// PeersWith returns the nodes that have one of the roles.
func PeersWith(peers []crdt.CopyPeer, roles crdt.CopyRoles) (out []stmt.Key) {
	for _, p := range peers {
		if p.Is(roles) {
			out = append(out, p.Node)
		}
	}
	return out
}

// TargetOf returns the node to which a holder moves its replica, or the zero key.
func TargetOf(holder *crdt.Copy) stmt.Key {
	for _, peer := range holder.Peers {
		if peer.Is(crdt.Target) {
			return peer.Node
		}
	}
	return stmt.Key{}
}

// CopiedSlot returns what the nodes publish about the data of a slot.
func (w World) CopiedSlot(s *appspec.Spec, slot int) CopiedSlot {
	parts := w.Copies[s.ID]
	if len(parts) == 0 {
		return CopiedSlot{}
	}
	return SummarizeParts(parts, w.Claims[s.ID], slot)
}

// SummarizeParts finds the data that counts for a slot. There are several origins if both sides of a
// partition began the replica, or if a node was away while the copying ended and began again.
func SummarizeParts(parts, claims []crdt.Claim, slot int) CopiedSlot {
	d := CopiedSlot{Slot: slot}
	for _, c := range parts {
		if c.Slot == slot && cmp.Or(cmp.Compare(c.Copy.Generation, d.Generation), cmp.Compare(c.Copy.Origin, d.Origin)) > 0 {
			d.Generation, d.Origin = c.Copy.Generation, c.Copy.Origin
		}
	}
	d.Parts = lists.Filter(parts, func(c crdt.Claim) bool { return c.Slot == slot && c.Copy.Origin == d.Origin })
	slices.SortFunc(d.Parts, func(a, b crdt.Claim) int { return a.Node.Compare(b.Node) })
	for _, c := range d.Parts {
		if c.Copy.Epoch > d.Epoch {
			d.Epoch, d.Holder = c.Copy.Epoch, c.Copy.Holder
		}
	}
	// A holder raises its generation when the copying ends. Remaining parts are from absent nodes.
	if slices.ContainsFunc(claims, func(c crdt.Claim) bool {
		return c.Slot == slot && c.Copy == nil && c.Generation > d.Generation && c.Phase != crdt.ClaimFailed && c.Phase != crdt.ClaimDraining
	}) {
		return CopiedSlot{Slot: slot}
	}
	return d
}

// IsAbandoned reports whether the holder and all usable copies are on nodes that were forgotten.
func (w World) IsAbandoned(d CopiedSlot) bool {
	return w.NodeRecord(d.Holder) == nil && !slices.ContainsFunc(d.Parts, func(c crdt.Claim) bool { return c.Copy.Whole })
}

// LiveHolder returns the claim of a copied slot's holder, if that node answers and is not to be left for its disk.
func (w World) LiveHolder(d CopiedSlot) (crdt.Claim, bool) {
	c, ok := d.HolderClaim()
	return c, ok && !w.IsDead(c.Node) && !w.isHolderSick(d)
}

// ParkingRefusal explains why a node could not hold a copied slot now, even without running it. The text
// follows the node's name, and is empty if the node could.
func (w World) ParkingRefusal(s *appspec.Spec, d CopiedSlot, k stmt.Key) string {
	switch n := w.NodeRecord(k); {
	case n == nil:
		return "is not a node of this network"
	case w.IsOut(k):
		return w.WhyOut(k)
	case w.IsDataExcluded(s, n):
		return "may not run it: " + w.IneligibleReason(n, s)
	case slices.ContainsFunc(w.Claims[s.ID], func(c crdt.Claim) bool {
		return c.Node == k && (c.Slot != d.Slot || c.Phase != crdt.ClaimFailed)
	}):
		return "runs a replica of the instance already"
	}
	return ""
}

// TakeoverRefusal is ParkingRefusal for a node that is to run the replica too. used is the node's usage.
func (w World) TakeoverRefusal(s *appspec.Spec, d CopiedSlot, k stmt.Key, used crdt.Resources) string {
	if why := w.ParkingRefusal(s, d, k); why != "" {
		return why
	}
	n, part := w.NodeRecord(k), d.PartOf(k)
	if why := w.IneligibleReason(n, s); why != "" {
		return "may not run it: " + why
	}
	need := place.Room(*s)
	if part.HasCopy {
		need.Disk, used.Disk = 0, 0
	}
	if why := cmp.Or(shortfallReason(n, used, need), w.LimitReason(n, s, need)); why != "" {
		return "has no room: " + why
	}
	return ""
}

// TakeoverTurns returns the nodes that have a usable copy and could run the replica, in turn.
func (w World) TakeoverTurns(s *appspec.Spec, d CopiedSlot, usedBy func(stmt.Key) crdt.Resources) []stmt.Key {
	able := func(n *crdt.Node) bool {
		return d.PartOf(n.Key).Whole && w.TakeoverRefusal(s, d, n.Key, usedBy(n.Key)) == ""
	}
	var out []stmt.Key
	ranked := w
	if w.Ranks == nil { // without a cache, ranking all nodes would be slow in a large swarm
		ranked.Nodes = nil
		for _, c := range d.Parts {
			if n := w.NodeRecord(c.Node); n != nil {
				ranked.Nodes = append(ranked.Nodes, *n)
			}
		}
	}
	for i := range ranked.RankedNodes(s, able) {
		out = append(out, ranked.Nodes[i].Key)
	}
	w.sortTurns(s, d, out)
	return out
}

// sortTurns puts the nodes of the record first, and those that are draining or have failed last. A node that is not
// in the record first gets the missing writes from the others.
func (w World) sortTurns(s *appspec.Spec, d CopiedSlot, turns []stmt.Key) {
	class := func(k stmt.Key) (n int) {
		if w.NodeRecord(k).Draining || d.PartOf(k).FailedAt >= max(s.Generation, 1) {
			n += 2
		}
		if part := d.PartOf(k); !part.Listed || part.Epoch < d.Epoch {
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
			if w.NodeRecord(peer.Node) != nil {
				out = append(out, peer.Node)
			}
		}
	}
	return out
}

// IsCopied reports whether any node has a part in a slot's data. No node may claim it as vacant.
func (w World) IsCopied(s *appspec.Spec, slot int) bool {
	d := w.CopiedSlot(s, slot)
	return d.Exists() && !w.IsGivenUp(s, d)
}

// If no standby has the size and the architecture for a replica, one takes it over all the same, and parks it: the VM is defined, and stays
// off. As the holder, that node serves backups, finds new standbys, and hands the replica to the first node with room.

// Successors returns the nodes that take a slot over from an absent holder, in turn. They park it unless canRun.
func (w World) Successors(s *appspec.Spec, d CopiedSlot, usedBy func(stmt.Key) crdt.Resources) (turns []stmt.Key, canRun bool) {
	if turns = w.TakeoverTurns(s, d, usedBy); len(turns) > 0 {
		return turns, true
	}
	for _, c := range d.Parts {
		if c.Copy.Whole && w.ParkingRefusal(s, d, c.Node) == "" {
			turns = append(turns, c.Node)
		}
	}
	w.sortTurns(s, d, turns)
	return turns, false
}
