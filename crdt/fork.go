package crdt

import (
	"container/list"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Fork returns an independent copy of s, including its View and its pending statements. The two
// share unchanged data, so the cost is proportional to the changes since the last Fork. Both copy
// on write from then on, which is somewhat slower. Events queued for a Replica stay with s.
//
// The new State owns engine, which must be empty. Errors come from engine.
func (s *State) Fork(engine SpecEngine) (*State, error) {
	view := s.View() // leaves no dirty entries
	s.shares, s.members.forked = true, true
	f := &State{
		network: s.network, root: s.root, engine: engine, limits: s.limits, version: s.version,
		ids: s.ids.fork(), members: s.members, owners: maps.Clone(s.owners), docs: s.docs.fork(), docsOf: maps.Clone(s.docsOf),
		secrets: maps.Clone(s.secrets), nodes: s.nodes.fork(), byNode: s.byNode.fork(), byDoc: s.byDoc.fork(),
		bases: maps.Clone(s.bases), devices: s.devices, forgotten: make(map[stmt.Key]*forgottenNode, len(s.forgotten)), pending: s.pending.clone(),
		baseNames: maps.Clone(s.baseNames), spent: maps.Clone(s.spent),
		shares: true, changes: s.changes, provenConflicts: map[conflictKey]bool{}, idx: s.idx, idxChanges: s.idxChanges,
		view: view, insts: s.insts.fork(), nodeViews: s.nodeViews.fork(), deleted: s.deleted.fork(),
		dirtyInst: map[appspec.DocID]struct{}{}, dirtyNode: map[stmt.Key]struct{}{}, vouchers: s.vouchers.fork(), dirtyVouchers: map[stmt.Key]struct{}{},
		publications: s.publications.fork(), sealed: s.sealed.fork(), records: s.records.fork(),
	}
	for k, h := range s.forgotten { // any order: independent
		f.forgotten[k] = &forgottenNode{node: h.node, claims: maps.Clone(h.claims)}
	}
	for _, d := range s.docs.all() { // any order: independent
		if d.linear == nil && len(d.order) > 1 { // only such documents are in the engine
			if err := f.reloadEngine(d, d.order); err != nil {
				return nil, fmt.Errorf("fork: %w", err)
			}
		}
	}
	return f, nil
}

// writableClaims returns l, or a copy if a fork shares it. The next methods do the same for other
// data.
func (s *State) writableClaims(l claimList) claimList {
	if s.shares {
		return slices.Clone(l)
	}
	return l
}

func (s *State) writableDoc(d *document) *document {
	if !s.shares {
		return d
	}
	c := *d
	c.prior.ids = slices.Clone(d.prior.ids)
	c.seen, c.linear = maps.Clone(d.seen), maps.Clone(d.linear)
	s.docs.set(d.id, &c)
	return &c
}

func (s *State) writableDocsOf(owner stmt.Key) map[appspec.DocID]struct{} {
	switch of := s.docsOf[owner]; {
	case of == nil:
		s.docsOf[owner] = map[appspec.DocID]struct{}{}
	case s.shares:
		s.docsOf[owner] = maps.Clone(of)
	}
	return s.docsOf[owner]
}

func (s *State) writableSecrets(id appspec.DocID) map[string]*secretReg {
	switch held := s.secrets[id]; {
	case held == nil:
		s.secrets[id] = map[string]*secretReg{}
	case s.shares:
		s.secrets[id] = maps.Clone(held)
	}
	return s.secrets[id]
}

// The caller of writableOwner must store the result in s.owners.
func (s *State) writableOwner(key stmt.Key) *ownerState {
	o := s.owners[key]
	switch {
	case o == nil:
		return &ownerState{stmts: map[stmt.ID]*ownerStmt{}}
	case !s.shares:
		return o
	}
	c := *o
	c.live, c.dead = maps.Clone(o.live), maps.Clone(o.dead)
	c.stmts = make(map[stmt.ID]*ownerStmt, len(o.stmts)+1)
	for id, st := range o.stmts { // any order: independent
		own := *st
		c.stmts[id] = &own
	}
	return &c
}

// unshareFromForks copies the maps of member statements if another State refers to them.
func (m *memberState) unshareFromForks() {
	if !m.forked {
		return
	}
	m.forked = false
	m.unshareFromViews()
	admitted := make(map[stmt.Key]map[admitKey]*admission, len(m.admitted))
	for k, as := range m.admitted { // any order: independent
		admitted[k] = maps.Clone(as)
	}
	m.admitted, m.perInvite = admitted, maps.Clone(m.perInvite)
	m.revokes, m.disowned = maps.Clone(m.revokes), maps.Clone(m.disowned)
}

// clone returns a copy with the same order.
func (p *pending) clone() pending {
	c := newPending()
	c.added, c.queue = p.added, slices.Clone(p.queue)
	for e := p.order.Front(); e != nil; e = e.Next() {
		w := *e.Value.(*waiting)
		if c.byKey[w.key] == nil {
			c.byKey[w.key] = map[stmt.ID]*list.Element{}
		}
		c.byKey[w.key][w.st.ID] = c.order.PushBack(&w)
	}
	return c
}
