package crdt

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// State is the pure core of a replica: it merges verified statements into Views. It uses no clock,
// randomness, goroutine or file. Equal sets of statements give equal Views, regardless of order and
// repetition.
//
// A State is not safe for concurrent use, but its Views are.
type State struct {
	network stmt.NetworkID
	root    stmt.Key
	engine  SpecEngine
	limits  stateLimits
	version uint64

	ids       idSet // of every stored statement
	members   memberState
	owners    map[stmt.Key]*ownerState
	docs      overlayMap[DocID, *document]
	docsOf    map[stmt.Key]map[DocID]struct{}
	secrets   map[DocID]map[string]*secretReg // by instance and name; only of stored documents
	nodes     overlayMap[stmt.Key, *nodeReg]
	byNode    overlayMap[stmt.Key, claimList]
	byDoc     overlayMap[DocID, claimList]
	bases     map[baseKey]*baseReg
	devices   map[stmt.Key][]Device // by owner; copied on write
	forgotten map[stmt.Key]*forgottenNode
	pending   pending
	shares    bool   // forks share the data, so it is copied on write
	changes   uint64 // raised by every change
	collect   bool   // append accepted statements to news
	news      []*stmt.Statement

	queueOmissions bool
	omitted        []omission // changes that a later epoch left out

	queueConflicts  bool
	conflicts       []conflict
	provenConflicts map[conflictKey]bool // the authors and kinds already reported

	idx        *index // valid while idxChanges equals changes
	idxChanges uint64

	view       *View
	insts      shards[string, *instView]
	nodeViews  shards[stmt.Key, *nodeView]
	deleted    shards[stmt.Key, [][]DocID] // by owner, for the View
	dirtyInst  map[DocID]struct{}
	dirtyNode  map[stmt.Key]struct{}
	dirtyBases bool
	dirtyNodes bool // a node record was added, changed or removed
	dirty      bool
}

type nodeReg struct {
	rec
	node  *Node
	floor Version // the node's earlier claims are void
}

// claimReg is a stored claim. Claims make up most of a large state, so it keeps only the bytes,
// which are decoded again for each View that needs them.
type claimReg struct {
	rec
	key  claimKey
	gone bool
}

// claimList has the claims of one node or on one instance, in any order. A linear search is cheap
// next to a signature check.
type claimList []*claimReg

func (l claimList) indexOf(k claimKey) int {
	return slices.IndexFunc(l, func(c *claimReg) bool { return c.key == k })
}

// findClaim returns the claim register with that key, or nil.
func (s *State) findClaim(k claimKey) *claimReg {
	l := s.byDoc.get(k.doc)
	if of := s.byNode.get(k.node); len(of) < len(l) {
		l = of
	}
	if i := l.indexOf(k); i >= 0 {
		return l[i]
	}
	return nil
}

// withClaim adds or replaces a claim. It may modify l.
func (l claimList) withClaim(c *claimReg) claimList {
	if i := l.indexOf(c.key); i >= 0 {
		l[i] = c
		return l
	}
	return append(l, c)
}

// withoutClaim removes a claim. It may modify l.
func (l claimList) withoutClaim(k claimKey) claimList {
	if i := l.indexOf(k); i >= 0 {
		last := len(l) - 1
		l[i], l[last] = l[last], nil
		l = l[:last]
	}
	return l
}

// toClaim decodes the statement. That cannot fail, because it was decoded on arrival.
func (c *claimReg) toClaim() Claim {
	st, err := stmt.Reread(c.raw)
	if err != nil {
		return Claim{}
	}
	b, err := decodeClaim(st)
	if err != nil {
		return Claim{}
	}
	return b.toClaim(c.rec)
}

type baseKey struct {
	publisher stmt.Key
	name      string
}

type baseReg struct {
	rec
	cid string
}

// NewState returns the empty state of a network. A zero root makes the network open: every key has
// every role. The State takes ownership of engine.
func NewState(network stmt.NetworkID, root stmt.Key, engine SpecEngine) *State {
	s := &State{
		network: network, root: root, engine: engine, limits: defaultLimits,
		ids:    idSet{overlayMap: newOverlayMap[stmt.ID, struct{}]()},
		owners: map[stmt.Key]*ownerState{}, docs: newOverlayMap[DocID, *document](), docsOf: map[stmt.Key]map[DocID]struct{}{},
		secrets: map[DocID]map[string]*secretReg{},
		nodes:   newOverlayMap[stmt.Key, *nodeReg](),
		byNode:  newOverlayMap[stmt.Key, claimList](), byDoc: newOverlayMap[DocID, claimList](),
		bases: map[baseKey]*baseReg{}, forgotten: map[stmt.Key]*forgottenNode{}, dirtyInst: map[DocID]struct{}{}, dirtyNode: map[stmt.Key]struct{}{},
		provenConflicts: map[conflictKey]bool{},
		dirty:           true,
	}
	s.members.init(root.IsZero())
	s.pending.init()
	return s
}

// Apply verifies and merges one statement. It checks size, shape and staleness first, then the
// signature, then authority. changed reports that the statement is newly stored, and so worth
// saving and forwarding. For a statement that is already stored, Apply returns (false, nil).
//
// After ErrNotMember or ErrPending the statement is pending, within limits, and is applied as soon
// as its dependencies arrive. Every other error is final and leaves the state unchanged.
//
// now only decides whether the invite in a member statement has expired. Pass the zero time to skip
// that check for statements that were accepted before: those from the node's own log, and those
// that a member relays by anti-entropy.
//
// The State keeps raw, so the caller must not modify it.
func (s *State) Apply(raw []byte, now time.Time) (changed bool, err error) {
	st, err := stmt.Peek(raw, s.network)
	if err != nil {
		return false, err
	}
	if news, err := s.isNew(st); !news {
		return false, err
	}
	if err := st.CheckSignature(); err != nil {
		return false, err
	}
	return s.applyAndRelease(st, nil, now)
}

// isNew reports whether st is worth a signature check: it is not stored and passes precheck.
func (s *State) isNew(st *stmt.Statement) (bool, error) {
	if s.ids.has(st.ID) {
		return false, nil
	}
	err := s.precheck(st, nil)
	return err == nil, err
}

// applyTrusted is Apply for a statement whose signature was checked or made locally.
func (s *State) applyTrusted(st *stmt.Statement, now time.Time) (changed bool, err error) {
	return s.applyDecoded(st, nil, now)
}

// applyDecoded is applyTrusted with the decoded body, which may be nil.
func (s *State) applyDecoded(st *stmt.Statement, read *Decoded, now time.Time) (changed bool, err error) {
	if s.ids.has(st.ID) {
		return false, nil
	}
	if read == nil {
		read = DecodeBody(st)
	}
	if err := s.precheck(st, read); err != nil {
		return false, err
	}
	return s.applyAndRelease(st, read, now)
}

// Pending returns the number of statements that wait for others.
func (s *State) Pending() int { return s.pending.count }

// precheck finds cheap reasons to refuse a statement before its signature is checked. It changes
// nothing. read is the decoded body, or nil.
func (s *State) precheck(st *stmt.Statement, read *Decoded) error {
	if len(st.Deps) > 0 && st.Kind != stmt.KindSpec || len(st.Via) > 0 && st.Kind != stmt.KindMember {
		return fmt.Errorf("%w: %s statement with dependencies or a delegation", ErrInvalid, st.Kind)
	}
	r := recOf(st)
	switch st.Kind {
	case stmt.KindNode:
		if err := s.checkNotForgotten(r); err != nil {
			return err
		}
		if old := s.nodes.get(st.Author); old != nil {
			return s.checkNewer(st.Kind, r, old.rec, false)
		}
	case stmt.KindClaim:
		if err := s.checkNotForgotten(r); err != nil {
			return err
		}
		if n := s.nodes.get(st.Author); n != nil && r.isBefore(n.floor) {
			return fmt.Errorf("%w: claim of %s below its floor", ErrStale, st.Author)
		}
		if read == nil {
			read = DecodeBody(st)
		}
		if read.err != nil {
			return read.err
		}
		b := read.claim
		if old := s.findClaim(claimKey{st.Author, b.Instance, b.Owner, b.Slot}); old != nil {
			return s.checkNewer(st.Kind, r, old.rec, false)
		}
	case stmt.KindSpec:
		return s.precheckSpec(st, read)
	case stmt.KindSecret:
		return s.precheckSecret(st)
	case stmt.KindMember, stmt.KindOwner, stmt.KindBase:
	default:
		return fmt.Errorf("%w: %q is not a kind of state", ErrInvalid, st.Kind)
	}
	return nil
}

// applyAndRelease merges st and then the pending statements that waited for it.
func (s *State) applyAndRelease(st *stmt.Statement, read *Decoded, now time.Time) (bool, error) {
	changed, err := s.applyOne(st, read, now)
	if !changed {
		return false, err
	}
	s.markAccepted(st)
	for {
		w := s.pending.nextReleased()
		if w == nil {
			return true, nil
		}
		if s.ids.has(w.ID) {
			continue
		}
		if ok, _ := s.applyOne(w, nil, time.Time{}); ok { // the error was reported when w first arrived
			s.markAccepted(w)
		}
	}
}

func (s *State) markAccepted(st *stmt.Statement) {
	s.ids.add(st.ID)
	s.dirty = true
	s.changes++
	if s.collect {
		s.news = append(s.news, st)
	}
}

// takeNews returns what has been accepted since the last call, once collect is
// set: the statements given to Apply and those that had waited for them.
func (s *State) takeNews() []*stmt.Statement {
	news := s.news
	s.news = nil
	return news
}

func (s *State) applyOne(st *stmt.Statement, read *Decoded, now time.Time) (changed bool, err error) {
	if read == nil {
		read = DecodeBody(st)
	}
	switch st.Kind {
	case stmt.KindMember:
		return s.applyMember(st, now)
	case stmt.KindBase:
		changed, err = s.applyBase(st)
	case stmt.KindOwner:
		changed, err = s.applyOwner(st, read)
	case stmt.KindSpec:
		changed, err = s.applySpec(st, read)
	case stmt.KindSecret:
		changed, err = s.applySecret(st)
	case stmt.KindNode:
		changed, err = s.applyNode(st)
	case stmt.KindClaim:
		changed, err = s.applyClaim(st, read)
	default:
		return false, fmt.Errorf("%w: %q is not a kind of state", ErrInvalid, st.Kind)
	}
	if errors.Is(err, ErrNotMember) {
		s.pending.add(waitAuthor(OwnerOf(st)), st, OwnerOf(st) != st.Author)
	}
	return changed, err
}

// roleOf returns the role that an author needs for a kind of statement.
func roleOf(kind stmt.Kind) stmt.Role {
	switch kind {
	case stmt.KindNode, stmt.KindClaim:
		return stmt.RoleNode
	default:
		return stmt.RoleOwner
	}
}

// checkRole returns nil if author's statements of this kind are stored. It returns ErrStale if the
// author is permanently revoked, and ErrNotMember otherwise.
func (s *State) checkRole(author stmt.Key, kind stmt.Kind) error {
	if kind == stmt.KindBase && s.members.hasAnyRole(s.root, author) {
		return nil
	}
	role := roleOf(kind)
	switch {
	case s.members.hasRole(s.root, author, role), role == stmt.RoleOwner && s.members.isEnded(author):
		return nil
	case s.members.isRemovedForGood(author, role):
		return fmt.Errorf("%w: %s is revoked", ErrStale, author)
	}
	return fmt.Errorf("%w: %s as %s", ErrNotMember, author, role)
}

func (s *State) applyNode(st *stmt.Statement) (bool, error) {
	if err := s.checkRole(st.Author, st.Kind); err != nil {
		return false, err
	}
	n, floor, err := decodeNode(st)
	if err != nil {
		return false, err
	}
	r := recOf(st)
	if err := s.checkNotForgotten(r); err != nil {
		return false, err
	}
	s.Remember(st.Author)
	old := s.nodes.get(st.Author)
	if old != nil {
		if err := s.checkNewer(st.Kind, r, old.rec, true); err != nil {
			return false, err
		}
		s.ids.drop(old.id)
	}
	s.nodes.set(st.Author, &nodeReg{rec: r, node: n, floor: floor})
	for _, c := range slices.Clone(s.byNode.get(st.Author)) {
		if c.isBefore(floor) {
			s.dropClaim(c.key)
		}
	}
	s.dirtyNode[st.Author] = struct{}{}
	return true, nil
}

func (s *State) applyClaim(st *stmt.Statement, read *Decoded) (bool, error) {
	if err := s.checkRole(st.Author, st.Kind); err != nil {
		return false, err
	}
	if read.err != nil {
		return false, read.err
	}
	b := read.claim
	if o := s.owners[b.Owner]; o != nil && o.dead[b.Instance] {
		return false, fmt.Errorf("%w: claim on deleted instance %s", ErrStale, b.Instance)
	}
	k := claimKey{st.Author, b.Instance, b.Owner, b.Slot}
	r := recOf(st)
	if err := s.checkNotForgotten(r); err != nil {
		return false, err
	}
	s.Remember(st.Author)
	if n := s.nodes.get(st.Author); n != nil && r.isBefore(n.floor) {
		return false, fmt.Errorf("%w: claim of %s below its floor", ErrStale, st.Author)
	}
	if old := s.findClaim(k); old != nil {
		if err := s.checkNewer(st.Kind, r, old.rec, true); err != nil {
			return false, err
		}
		s.ids.drop(old.id)
	} else if err := s.makeClaimRoom(k); err != nil {
		return false, err
	}
	c := &claimReg{rec: r, key: k, gone: b.Gone}
	s.byNode.set(k.node, s.writableClaims(s.byNode.get(k.node)).withClaim(c))
	s.byDoc.set(k.doc, s.writableClaims(s.byDoc.get(k.doc)).withClaim(c))
	s.dirtyNode[st.Author] = struct{}{}
	s.dirtyInst[b.Instance] = struct{}{}
	return true, nil
}

func (s *State) applyBase(st *stmt.Statement) (bool, error) {
	if err := s.checkRole(st.Author, st.Kind); err != nil {
		return false, err
	}
	var b stmt.BaseBody
	if err := stmt.Unmarshal(st.Body, &b); err != nil {
		return false, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if b.Name == "" || len(b.Name) > stmt.MaxBaseName || b.CID == "" || len(b.CID) > stmt.MaxBaseName {
		return false, fmt.Errorf("%w: base name or CID missing or too long", ErrInvalid)
	}
	k := baseKey{st.Author, b.Name}
	r := recOf(st)
	if old := s.bases[k]; old != nil {
		if !r.supersedes(old.rec) {
			return false, fmt.Errorf("%w: base %q of %s", ErrStale, b.Name, st.Author)
		}
		s.ids.drop(old.id)
	} else if err := s.makeBaseRoom(k); err != nil {
		return false, err
	}
	s.bases[k] = &baseReg{rec: r, cid: b.CID}
	s.dirtyBases = true
	return true, nil
}

func (s *State) dropClaim(k claimKey) {
	c := s.findClaim(k)
	if c == nil {
		return
	}
	s.ids.drop(c.id)
	setOrDelete(&s.byNode, k.node, s.writableClaims(s.byNode.get(k.node)).withoutClaim(k))
	setOrDelete(&s.byDoc, k.doc, s.writableClaims(s.byDoc.get(k.doc)).withoutClaim(k))
	s.dirtyNode[k.node] = struct{}{}
	s.dirtyInst[k.doc] = struct{}{}
}

func setOrDelete[K comparable](m *overlayMap[K, claimList], k K, l claimList) {
	if len(l) == 0 {
		m.delete(k)
		return
	}
	m.set(k, l)
}
