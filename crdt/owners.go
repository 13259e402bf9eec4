package crdt

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// maxOwnerStatements is the most owner statements stored for one owner. An Author's statements
// subsume their predecessors, so an honest owner has at most one per page and concurrent device. An
// owner that reaches the limit without a redundant statement is closed: see ownerState.
const maxOwnerStatements = 256

// ownerState stores an owner's statements that no other statement subsumes. Subsumption is a
// partial order, so this set does not depend on the order of arrival.
type ownerState struct {
	stmts map[stmt.ID]*ownerStmt
	live  map[appspec.DocID]bool // the lowest maxLiveInstances that are listed and not deleted; empty if closed
	dead  map[appspec.DocID]bool // empty if closed
	over  bool                   // more than maxLiveInstances are listed live
	// closed means that the owner has signed more than can be stored. A refused statement could be
	// a deletion, so none of the owner's instances count, and replicas need not store the same
	// statements. A statement that subsumes enough others reopens the owner.
	closed bool

	witnessed []appspec.DocID // see witnessDeletion; replaced, never modified
}

type ownerStmt struct {
	rec
	body    ownerBody
	round   uint64
	segment int    // 0 in round 0
	pages   uint64 // see ownerBody.pageBits
	opaque  bool   // has fields unknown to this version, so it is never subsumed
	// redundant means that another stored statement covers all fields that this version knows. The
	// statement is kept while there is room. It stays redundant, because the covering statement is
	// only ever replaced by one that covers it too.
	redundant bool
}

func (s *State) applyOwner(st *stmt.Statement, read *Decoded) (bool, error) {
	body := read.owner
	o := s.writableOwner(st.Author)
	add := newOwnerStmt(st, read)
	var drop, redundant []*ownerStmt
	for _, have := range o.stmts { // any order: one covering statement refuses, and all covered ones are dropped
		switch {
		case have.covers(add) && !add.opaque:
			return false, fmt.Errorf("%w: owner statement of %s", ErrStale, st.Author)
		case have.covers(add):
			add.redundant = true
		case add.covers(have) && !have.opaque:
			drop = append(drop, have)
		case add.covers(have):
			redundant = append(redundant, have)
		}
	}
	if len(o.stmts)-len(drop) >= s.limits.owner {
		last := o.lastRedundant(redundant)
		if add.redundant {
			last = o.lastRedundant(append(redundant, add))
		}
		if last == nil || last == add {
			return false, fmt.Errorf("%w: %d owner statements of %s", ErrQuota, s.limits.owner, st.Author)
		}
		drop = append(drop, last)
	}
	for _, have := range redundant {
		have.redundant = true
	}
	for _, have := range drop {
		delete(o.stmts, have.id)
		s.ids.drop(have.id)
	}
	o.stmts[st.ID] = add
	s.owners[st.Author] = o
	was := o.closed
	meetsCutoff := body.Cutoff != nil || add.round > 0 && add.round < o.segments()[add.segment].first
	if o.closed = len(o.stmts) >= s.limits.owner && o.lastRedundant(nil) == nil; o.over || o.closed || was || meetsCutoff {
		s.refreshOwner(st.Author, o)
	} else {
		s.extendOwner(st.Author, o, body)
	}
	s.refreshDeleted(st.Author, o)
	return true, nil
}

// extendOwner is a faster refreshOwner for the case that b subsumes everything that was dropped.
// Its cost depends only on the size of b.
func (s *State) extendOwner(owner stmt.Key, o *ownerState, b ownerBody) {
	if o.live == nil {
		o.live, o.dead = map[appspec.DocID]bool{}, map[appspec.DocID]bool{}
	}
	var died []appspec.DocID
	for _, d := range b.Dead {
		if !o.dead[d] {
			o.dead[d] = true
			died = append(died, d)
		}
	}
	var born []appspec.DocID
	for _, d := range b.Live {
		if !o.dead[d] && !o.live[d] {
			o.live[d] = true
			born = append(born, d)
		}
	}
	for _, d := range died {
		if o.live[d] {
			delete(o.live, d)
			s.dirtyInst[d] = struct{}{}
		}
	}
	if len(o.live) > maxLiveInstances {
		for _, d := range born { // undo, so that refreshOwner sees the previous set
			delete(o.live, d)
		}
		s.refreshOwner(owner, o)
		return
	}
	for _, d := range born {
		s.dirtyInst[d] = struct{}{}
		s.pending.releaseWaiting(waitDoc(d))
	}
	if len(b.Devices) > 0 || len(b.Gone) > 0 {
		s.refreshDevices(owner)
	}
	s.dropDeleted(owner, died)
}

// covers reports whether s contains every fact of o. If both have the same facts, the first by
// compareOwnerStmts covers the other.
func (s *ownerStmt) covers(o *ownerStmt) bool {
	if o.pages&^s.pages != 0 && s.body.Cutoff == nil { // the usual case: o names an instance of another page
		return false
	}
	return s.subsumes(o) && (!o.subsumes(s) || compareOwnerStmts(s, o) < 0)
}

// lastRedundant returns the last, by compareOwnerStmts, of more and the stored redundant
// statements. It returns nil if there are none.
func (o *ownerState) lastRedundant(more []*ownerStmt) (last *ownerStmt) {
	later := func(st *ownerStmt) {
		if last == nil || compareOwnerStmts(st, last) > 0 {
			last = st
		}
	}
	for _, st := range o.stmts { // any order: the last
		if st.redundant {
			later(st)
		}
	}
	for _, st := range more {
		later(st)
	}
	return last
}

// compareOwnerStmts sorts a statement before all that it subsumes. Later rounds come first, and then
// statements with more listings and removals; a removal counts twice, because it replaces a listing.
// Each instance that a cutoff keeps counts against it. Ties go to the newer device descriptions.
func compareOwnerStmts(a, b *ownerStmt) int {
	weigh := func(o ownerBody) (facts int, numbers uint64) {
		if o.Cutoff != nil {
			return -len(o.Cutoff.Keep), lists.Sum(o.Cutoff.Keep, func(k keptInstance) uint64 { return k.Round })
		}
		for _, d := range o.Devices {
			numbers += d.Number
		}
		return len(o.Live) + len(o.Devices) + 2*(len(o.Dead)+len(o.Gone)), numbers
	}
	af, an := weigh(a.body)
	bf, bn := weigh(b.body)
	return cmp.Or(cmp.Compare(b.round, a.round), cmp.Compare(bf, af), cmp.Compare(bn, an), slices.CompareFunc(b.body.Devices, a.body.Devices, deviceBody.compare),
		lists.CompareBools(b.opaque, a.opaque), // an opaque statement covers its equal, and nothing covers it
		a.id.Compare(b.id))
}

// mergeInstances returns the instances that are listed and not deleted, and the deleted ones.
func (o *ownerState) mergeInstances() (live, dead map[appspec.DocID]bool) {
	live, dead = map[appspec.DocID]bool{}, map[appspec.DocID]bool{}
	for _, st := range o.stmts { // any order: a set
		for _, d := range st.body.Dead {
			dead[d] = true
		}
	}
	segments := o.segments()
	for _, st := range o.stmts { // any order: a set
		for _, d := range o.listedLive(st, segments[st.segment].first) {
			if !dead[d] {
				live[d] = true
			}
		}
	}
	return live, dead
}

// listsInstance reports whether d is listed and not deleted, even if the owner is over a limit.
func (o *ownerState) listsInstance(d appspec.DocID) bool {
	if o.live[d] {
		return true
	}
	live, _ := o.mergeInstances()
	return live[d]
}

// refreshOwner recomputes the owner's live instances and drops the deleted ones.
func (s *State) refreshOwner(owner stmt.Key, o *ownerState) {
	before := o.live
	if o.live, o.dead = o.mergeInstances(); o.closed {
		o.live, o.dead = nil, nil
	}
	if o.over = len(o.live) > maxLiveInstances; o.over {
		for _, d := range slices.SortedFunc(maps.Keys(o.live), compareDocs)[maxLiveInstances:] {
			delete(o.live, d)
		}
	}
	for _, d := range slices.SortedFunc(maps.Keys(o.live), compareDocs) {
		if !before[d] {
			s.dirtyInst[d] = struct{}{}
			s.pending.releaseWaiting(waitDoc(d))
		}
	}
	for d := range before {
		if !o.live[d] {
			s.dirtyInst[d] = struct{}{}
		}
	}
	s.refreshDevices(owner)
	s.dropDeleted(owner, slices.Collect(maps.Keys(o.dead)))
	for id := range s.docsOf[owner] { // any order: independent
		if d := s.docs.get(id); o.isDeleted(id, d.counter) {
			s.dropDoc(d) // by a cutoff, so its nodes end their claims themselves
		}
	}
}

// dropDeleted drops the documents of owner's deleted instances, and the claims on them. dead may be
// in any order: the instances are independent.
func (s *State) dropDeleted(owner stmt.Key, dead []appspec.DocID) {
	s.dropForgottenClaims(owner, dead)
	for _, d := range dead {
		if doc := s.docs.get(d); doc != nil && doc.owner == owner {
			s.witnessDeletion(doc)
			s.dropDoc(doc)
		}
		for _, c := range slices.Clone(s.byDoc.get(d)) {
			if c.key.owner == owner {
				s.dropClaim(c.key)
			}
		}
	}
}

// removeOwner removes all statements of an owner and returns them in dependency order.
func (s *State) removeOwner(owner stmt.Key) [][]byte {
	out := s.OwnerStatements(owner)
	if o := s.owners[owner]; o != nil {
		for id := range o.stmts { // any order: independent
			s.ids.drop(id)
		}
		for d := range o.live {
			s.dirtyInst[d] = struct{}{}
		}
		delete(s.owners, owner)
		s.refreshDeleted(owner, nil)
		s.refreshDevices(owner)
	}
	for d := range s.docsOf[owner] { // any order: independent
		s.dropDoc(s.docs.get(d))
	}
	return out
}

// OwnerStatements returns owner's raw statements in dependency order. An [Author] starts from them.
// Do not modify the byte slices.
func (s *State) OwnerStatements(owner stmt.Key) [][]byte {
	out := s.owners[owner].rawStatements()
	for _, d := range slices.SortedFunc(maps.Keys(s.docsOf[owner]), compareDocs) {
		out = append(out, s.docs.get(d).rawStatements()...)
		out = append(out, s.secretStatements(d)...)
	}
	return out
}

// rawStatements returns the owner statements, sorted by ID. o may be nil.
func (o *ownerState) rawStatements() [][]byte {
	if o == nil {
		return nil
	}
	return lists.Map(slices.SortedFunc(maps.Keys(o.stmts), stmt.ID.Compare), func(id stmt.ID) []byte { return o.stmts[id].raw })
}

// ClosedOwners returns, sorted, the owners that have signed more owner statements than a replica
// stores. None of their instances count.
func (s Local) ClosedOwners() []stmt.Key {
	var out []stmt.Key
	for k, o := range s.owners { // any order: sorted below
		if o.closed {
			out = append(out, k)
		}
	}
	slices.SortFunc(out, stmt.Key.Compare)
	return out
}
