package crdt

import (
	"bytes"
	"cmp"
	"errors"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// The removal of a node drops its claims, which may be the only sign that a replica has data. So the
// revocation lists the last copies that go with the node.

// slotTag is one entry of stmt.NodeCopies.Slots.
type slotTag [9]byte

func tagSlot(instance appspec.DocID, slot int) (t slotTag) {
	copy(t[:], instance[:8])
	t[8] = byte(slot)
	return t
}

const (
	// maxCopiesBytes lets the list fit into a statement beside the longest base names and operators.
	maxCopiesBytes = 2750
	// nodeCopiesBytes is the most that an encoded stmt.NodeCopies takes beside its slots.
	nodeCopiesBytes = 49
)

// listRemovedCopies returns the lists of all revocations, sorted by node.
func (s *State) listRemovedCopies() (out []stmt.NodeCopies) {
	for _, r := range s.members.revokes { // any order: sorted below
		out = append(out, listedCopies(r)...)
	}
	for node, r := range s.members.disowned { // any order: sorted below
		if had := listedCopies(r); len(had) == 1 && had[0].Node == node { // an operator speaks only for its node
			out = append(out, had[0])
		}
	}
	slices.SortFunc(out, func(a, b stmt.NodeCopies) int {
		return cmp.Or(a.Node.Compare(b.Node), bytes.Compare(a.Slots, b.Slots))
	})
	return out
}

func listedCopies(revocation rec) []stmt.NodeCopies {
	m, _ := memberBodyOf(revocation) // it was decoded on arrival
	return *cmp.Or(m.Had, new([]stmt.NodeCopies))
}

// RemovedHosts returns the nodes that had a copy of a slot when they were removed from the network. If
// the spec names hosts, only those count, so that no stranger can hold a replica back.
func (v *View) RemovedHosts(spec *appspec.Spec, slot int) (nodes []stmt.Key) {
	if len(v.removedCopies) == 0 {
		return nil
	}
	id, err := appspec.ParseDocID(spec.ID)
	if err != nil { // no revocation can name such an instance
		return nil
	}
	want := tagSlot(id, slot)
	for _, had := range v.removedCopies {
		for tag := range slices.Chunk(had.Slots, len(want)) {
			if bytes.Equal(tag, want[:]) && !v.IsMember(had.Node, stmt.RoleNode) && v.hasTrusted(spec, had.Node) {
				nodes = append(nodes, had.Node)
			}
		}
	}
	return slices.Compact(nodes)
}

// hasTrusted is like MayRun, but ignores membership and the withdrawal of a vouch.
func (v *View) hasTrusted(spec *appspec.Spec, node stmt.Key) bool {
	return len(spec.Operators) == 0 || slices.Contains(spec.Leaving, node) || slices.ContainsFunc(spec.Operators, func(k stmt.Key) bool {
		_, vouched := v.VouchesBy(k).For(node)
		return k == node || vouched
	})
}

// CopiesRemovedWith returns the list for the revocation of a node or an invite. See SplitCopies.
// It omits those of which a remaining host has a whole copy: the list is permanent,
// and would hold back a slot that the owner removes and adds again.
func (s Local) CopiesRemovedWith(key stmt.Key) []stmt.NodeCopies {
	isRemoved := func(node stmt.Key) bool {
		return node == key || s.members.admitted[node][admitKey{stmt.RoleNode, key}] != nil
	}
	var found []removedCopy
	survives := map[slotTag]bool{}
	v := s.View()
	for _, iv := range v.insts.all() {
		if iv.spec == nil || !iv.spec.HasCopies() {
			continue
		}
		id, _ := appspec.ParseDocID(iv.spec.ID) // the View has formatted it
		for _, c := range s.byDoc.get(id) {
			if c.key.owner != iv.spec.Owner || c.isTombstone() || !showsData(c.toClaim()) {
				continue
			}
			tag := tagSlot(id, c.key.slot)
			if isRemoved(c.key.node) {
				found = append(found, removedCopy{c.key.node, tag})
			} else if part := c.toClaim().Copy; part != nil && part.Whole && v.MayRun(iv.spec, c.key.node) {
				survives[tag] = true
			}
		}
	}
	found = slices.DeleteFunc(found, func(c removedCopy) bool { return survives[c.tag] })
	// The new revocation may replace an earlier one.
	earlier := slices.DeleteFunc(slices.Clone(v.removedCopies), func(had stmt.NodeCopies) bool { return !isRemoved(had.Node) })
	if r, ok := s.members.revokes[revokeKey{key, ""}]; ok {
		earlier = append(earlier, listedCopies(r)...)
	}
	for _, had := range earlier {
		for rest := had.Slots; len(rest) >= len(slotTag{}); rest = rest[len(slotTag{}):] {
			found = append(found, removedCopy{had.Node, slotTag(rest)})
		}
	}
	slices.SortFunc(found, func(a, b removedCopy) int {
		return cmp.Or(bytes.Compare(a.tag[:], b.tag[:]), a.node.Compare(b.node))
	})
	var all []stmt.NodeCopies
	for _, c := range slices.Compact(found) {
		all = addCopy(all, c)
	}
	return all
}

type removedCopy struct {
	node stmt.Key
	tag  slotTag
}

// showsData reports whether a claim's node has disks of the replica. The copying may not have begun.
func showsData(c Claim) bool {
	if c.Copy != nil {
		return c.Copy.HasCopy || !c.CopyOnly
	}
	return c.Phase == ClaimRunning || c.Phase == ClaimUnhealthy || c.Phase == ClaimStopped || c.Phase == ClaimLaunching
}

func addCopy(list []stmt.NodeCopies, c removedCopy) []stmt.NodeCopies {
	at := slices.IndexFunc(list, func(had stmt.NodeCopies) bool { return had.Node == c.node })
	if at < 0 {
		at, list = len(list), append(list, stmt.NodeCopies{Node: c.node})
	}
	list[at].Slots = append(list[at].Slots, c.tag[:]...)
	return list
}

// SplitCopies divides a result of CopiesRemovedWith into lists that each fit into a revocation: 300 replicas of one node.
// It returns at least one.
func SplitCopies(all []stmt.NodeCopies) [][]stmt.NodeCopies {
	lists, size := make([][]stmt.NodeCopies, 1), 0
	for _, had := range all {
		size += nodeCopiesBytes
		for rest := had.Slots; len(rest) >= len(slotTag{}); rest = rest[len(slotTag{}):] {
			if size += len(slotTag{}); size > maxCopiesBytes {
				lists, size = append(lists, nil), nodeCopiesBytes+len(slotTag{})
			}
			lists[len(lists)-1] = addCopy(lists[len(lists)-1], removedCopy{had.Node, slotTag(rest)})
		}
	}
	return lists
}

// CheckCopiesFit refuses a node's removal by its operator, who can sign only one list of SplitCopies.
func CheckCopiesFit(all []stmt.NodeCopies) error {
	if len(SplitCopies(all)) > 1 {
		return errors.New("the node has the last copies of more than 300 replicas, and only the root key can record so many")
	}
	return nil
}
