package crdt

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// forgottenNode keeps the IDs and versions of a forgotten node's registers, without their content.
// The State thus lists the same entries as its peers, and they do not send the statements again.
type forgottenNode struct {
	node   rec // without raw bytes; zero if there was no node record
	claims map[claimKey]rec
}

// latestVersion returns the highest (epoch, seq) in h.
func (h *forgottenNode) latestVersion() Version {
	last := Version{Epoch: h.node.epoch, Seq: h.node.seq}
	for _, c := range h.claims { // any order: the highest
		if !c.isBefore(last) {
			last = Version{Epoch: c.epoch, Seq: c.seq}
		}
	}
	return last
}

// isOlderThan reports whether r is newer than all of h, which shows that the node is alive.
func (h *forgottenNode) isOlderThan(r rec) bool {
	last := h.latestVersion()
	return !r.isBefore(last) && (r.epoch != last.Epoch || r.seq != last.Seq)
}

func (r rec) withoutRaw() rec { r.raw = nil; return r }

// Forget removes a node's record and claims from the View, and keeps only their IDs and versions.
// Use it for a node that has been dead for a long time. The decision is local to this State. A
// newer statement of the node, or [State.Remember], undoes it. Forget reports whether anything
// changed.
func (s *State) Forget(node stmt.Key) bool {
	n, claims := s.nodes.get(node), s.byNode.get(node)
	if n == nil && len(claims) == 0 {
		return false
	}
	h := s.forgotten[node]
	if h == nil {
		h = &forgottenNode{claims: map[claimKey]rec{}}
		s.forgotten[node] = h
	}
	if n != nil {
		h.node = n.withoutRaw()
		s.nodes.delete(node)
	}
	for _, c := range slices.Clone(claims) {
		h.claims[c.key] = c.withoutRaw()
		s.dropClaim(c.key)
		s.ids.add(c.id) // still known
	}
	s.dirtyNode[node] = struct{}{}
	s.dirty = true
	s.changes++
	return true
}

// Remember undoes Forget and reports whether the node was forgotten. Anti-entropy then fetches the
// node's statements again.
func (s *State) Remember(node stmt.Key) bool {
	h := s.forgotten[node]
	if h == nil {
		return false
	}
	s.ids.drop(h.node.id)
	for _, c := range h.claims { // any order: independent
		s.ids.drop(c.id)
	}
	delete(s.forgotten, node)
	s.changes++
	return true
}

// checkNotForgotten returns ErrStale for a register of a forgotten node, unless the register is
// newer than everything known of that node.
func (s *State) checkNotForgotten(r rec) error {
	h := s.forgotten[r.author]
	if h != nil && !h.isOlderThan(r) {
		return fmt.Errorf("%w: %s is forgotten", ErrStale, r.author)
	}
	return nil
}

// dropForgottenClaims drops the forgotten nodes' claims on deleted instances.
func (s *State) dropForgottenClaims(owner stmt.Key, dead []appspec.DocID) {
	if len(dead) == 0 {
		return
	}
	for _, h := range s.forgotten { // any order: independent
		for k, c := range h.claims { // any order: independent
			if k.owner == owner && slices.Contains(dead, k.doc) {
				s.ids.drop(c.id)
				delete(h.claims, k)
			}
		}
	}
}

func (s *State) indexForgotten(x *indexer) {
	for key, h := range s.forgotten { // any order: the index is sorted
		if h.node.id != (stmt.ID{}) {
			x.addItem(SubjectOf(stmt.KindNode, key[:]), classRegister, rankNode, h.node)
		}
		for k, c := range h.claims { // any order: the index is sorted
			x.addItem(claimSubject(k), classRegister, rankClaim, c)
		}
	}
}

func claimSubject(k claimKey) uint64 {
	return SubjectOf(stmt.KindClaim, k.node[:], k.doc[:], k.owner[:], []byte{byte(k.slot)})
}

// AgedNode is the stored form of a dead or a forgotten node.
type AgedNode struct {
	_       struct{} `cbor:",toarray"`
	Node    stmt.Key
	Seconds uint64 // time dead; 0 once the node is forgotten
	ID      []byte // of the node record; empty if there was none
	Epoch   uint64
	Seq     uint64
	Claims  []agedClaim
}

type agedClaim struct {
	_     struct{} `cbor:",toarray"`
	Doc   appspec.DocID
	Owner stmt.Key
	Slot  int
	ID    stmt.ID
	Epoch uint64
	Seq   uint64
}

// ForgottenNodes returns the forgotten nodes in their stored form, sorted by key.
func (s Local) ForgottenNodes() (list []AgedNode) {
	for k, h := range s.forgotten { // any order: sorted below
		n := AgedNode{Node: k, Epoch: h.node.epoch, Seq: h.node.seq}
		if h.node.id != (stmt.ID{}) {
			n.ID = h.node.id[:]
		}
		for ck, c := range h.claims { // any order: the order in the file does not matter
			n.Claims = append(n.Claims, agedClaim{Doc: ck.doc, Owner: ck.owner, Slot: ck.slot, ID: c.id, Epoch: c.epoch, Seq: c.seq})
		}
		list = append(list, n)
	}
	slices.SortFunc(list, func(a, b AgedNode) int { return a.Node.Compare(b.Node) })
	return list
}

// RestoreForgotten forgets a node again after a restart, unless it has published a newer statement.
func (s Local) RestoreForgotten(n AgedNode) {
	node := n.Node
	h := &forgottenNode{claims: map[claimKey]rec{}}
	if len(n.ID) > 0 {
		h.node = rec{id: stmt.ID(n.ID), author: n.Node, epoch: n.Epoch, seq: n.Seq}
	}
	for _, c := range n.Claims {
		h.claims[claimKey{n.Node, c.Doc, c.Owner, c.Slot}] = rec{id: c.ID, author: n.Node, epoch: c.Epoch, seq: c.Seq}
	}
	if n := s.nodes.get(node); s.checkRole(node, stmt.KindNode) != nil || n != nil && h.isOlderThan(n.rec) {
		return
	}
	for _, c := range s.byNode.get(node) {
		if h.isOlderThan(c.rec) {
			return
		}
	}
	s.Forget(node)
	now := s.forgotten[node]
	if now == nil {
		now = &forgottenNode{claims: map[claimKey]rec{}}
		s.forgotten[node] = now
	}
	if now.node.id == (stmt.ID{}) && h.node.id != (stmt.ID{}) {
		now.node = h.node
		s.ids.add(h.node.id)
	}
	for k, c := range h.claims { // any order: independent
		o := s.owners[k.owner]
		if _, have := now.claims[k]; !have && (o == nil || !o.dead[k.doc]) {
			now.claims[k] = c
			s.ids.add(c.id)
		}
	}
	s.changes++
}
