package crdt

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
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
	docs      overlayMap[appspec.DocID, *document]
	docsOf    map[stmt.Key]map[appspec.DocID]struct{}
	secrets   map[appspec.DocID]map[string]*secretReg // by instance and name; only of stored documents
	nodes     overlayMap[stmt.Key, *nodeReg]
	byNode    overlayMap[stmt.Key, claimList]
	byDoc     overlayMap[appspec.DocID, claimList]
	bases     map[baseKey]*baseReg
	baseNames map[stmt.Key][]string // by publisher; the slices are copied on write
	spent     map[stmt.Key]uint64   // by member with a budget: an upper bound of its usage
	devices   map[stmt.Key][]Device // by owner; copied on write
	forgotten map[stmt.Key]*forgottenNode
	pending   pending
	shares    bool   // forks share the data, so it is copied on write
	changes   uint64 // raised by every change
	collect   bool   // append accepted statements to news
	news      []*stmt.Statement

	queueOmissions bool
	omitted        []OmittedChange // changes that a later epoch left out

	queueConflicts  bool
	conflicts       []Equivocation
	provenConflicts map[conflictKey]bool // the authors and kinds already reported

	idx        *index // valid while idxChanges equals changes
	idxChanges uint64

	isLocal  bool
	now      int64                         // see Local.SetTime
	expiring map[appspec.DocID]fence.Fence // those with a lifetime; nil unless the state is a Local

	view          *View
	insts         shards[string, *instView]
	nodeViews     shards[stmt.Key, *nodeView]
	deleted       shards[stmt.Key, deletions] // by owner, for the View
	dirtyInst     map[appspec.DocID]struct{}
	dirtyNode     map[stmt.Key]struct{}
	vouchers      shards[stmt.Key, voucher]
	dirtyVouchers map[stmt.Key]struct{}
	publications  shards[stmt.Key, []storedPublication]
	sealed        shards[stmt.Key, []storedSealed]
	records       shards[stmt.Key, []*recordPart] // by owner
	dirtyBases    bool
	dirtyNodes    bool // a node record was added, changed or removed
	dirty         bool
}

// Errors of [State.Apply] and its callers; test with errors.Is. Errors may also wrap those of
// package stmt.
var (
	// ErrNotMember means that the author is not known as a member. The statement stays pending,
	// within limits, until the author is admitted.
	ErrNotMember = errors.New("crdt: author is not a member")
	// ErrPending means that the statement stays pending, within limits, until its dependencies
	// arrive.
	ErrPending = errors.New("crdt: statement waits for others")
	// ErrStale means that the statement is superseded, deleted or revoked, and will never count.
	ErrStale = errors.New("crdt: stale statement")
	// ErrQuota means that the author has exceeded one of the Max limits.
	ErrQuota = errors.New("crdt: author is over its quota")
	// ErrFrozen means that an equivocation froze the document. The owner must publish a higher
	// epoch.
	ErrFrozen = errors.New("crdt: document frozen by equivocation")
	// ErrNotFound means that the instance does not exist.
	ErrNotFound = errors.New("crdt: no such instance")
	// ErrNoSecret means that the instance has no secret of that name.
	ErrNoSecret = errors.New("crdt: no such secret")
)

// Transient reports whether an error of Apply only means that two replicas have different
// statements. A gossip message with such a statement is still valid.
func Transient(err error) bool {
	errs := []error{ErrGaveWay, ErrStale, ErrNotMember, ErrPending, ErrQuota, ErrFrozen}
	return slices.ContainsFunc(errs, func(e error) bool { return errors.Is(err, e) })
}

// IsBenign reports whether an error in a peer's statement can occur between honest replicas, which
// may have different statements or run different versions.
func IsBenign(err error) bool {
	errs := []error{ErrStale, ErrNotMember, ErrPending, ErrQuota, ErrFrozen, stmt.ErrInvalid, stmt.ErrExpired, stmt.ErrAuthority}
	return slices.ContainsFunc(errs, func(e error) bool { return errors.Is(err, e) })
}

// NewState returns the empty state of a network. A zero root makes the network open: every key has
// every role. The State takes ownership of engine.
func NewState(network stmt.NetworkID, root stmt.Key, engine SpecEngine) *State {
	s := &State{
		network: network, root: root, engine: engine, limits: defaultLimits,
		ids:    idSet{overlayMap: newOverlayMap[stmt.ID, struct{}]()},
		owners: map[stmt.Key]*ownerState{}, docs: newOverlayMap[appspec.DocID, *document](), docsOf: map[stmt.Key]map[appspec.DocID]struct{}{},
		secrets: map[appspec.DocID]map[string]*secretReg{},
		nodes:   newOverlayMap[stmt.Key, *nodeReg](),
		byNode:  newOverlayMap[stmt.Key, claimList](), byDoc: newOverlayMap[appspec.DocID, claimList](),
		bases: map[baseKey]*baseReg{}, forgotten: map[stmt.Key]*forgottenNode{}, dirtyInst: map[appspec.DocID]struct{}{}, dirtyNode: map[stmt.Key]struct{}{},
		baseNames: map[stmt.Key][]string{}, spent: map[stmt.Key]uint64{},
		provenConflicts: map[conflictKey]bool{}, dirtyVouchers: map[stmt.Key]struct{}{},
		pending: newPending(), dirty: true,
	}
	s.members.init(root.IsZero())
	return s
}

// Apply verifies and merges one statement. It checks size, shape and staleness first, then the
// signature, then authority. changed reports that the statement is newly stored, and so worth
// saving and forwarding. For a statement that is already stored, Apply returns (false, nil).
//
// After ErrNotMember or ErrPending the statement is pending, within limits, and is applied as soon
// as its dependencies arrive. Every other error is final and leaves the state unchanged.
//
// now decides whether the invite in a member statement has expired. Pass the zero time to skip
// that check for statements that were accepted before: those from the node's own log, and those
// that a member relays by anti-entropy. Only such a statement may push others out of a budget.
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
func (s *State) Pending() int { return s.pending.order.Len() }

// precheck finds cheap reasons to refuse a statement before its signature is checked. It changes
// nothing. read is the decoded body, or nil.
func (s *State) precheck(st *stmt.Statement, read *Decoded) error {
	if len(st.Deps) > 0 && st.Kind != stmt.KindSpec || len(st.Via) > 0 && st.Kind != stmt.KindMember {
		return fmt.Errorf("%w: %s statement with dependencies or a delegation", stmt.ErrInvalid, st.Kind)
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
	case stmt.KindMember, stmt.KindOwner, stmt.KindBase, stmt.KindVouch, stmt.KindPublish, stmt.KindRecord, stmt.KindSealed:
	default:
		return fmt.Errorf("%w: %q is not a kind of state", stmt.ErrInvalid, st.Kind)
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

func (s *State) applyOne(st *stmt.Statement, read *Decoded, now time.Time) (changed bool, err error) {
	if read == nil {
		read = DecodeBody(st)
	}
	if st.Kind == stmt.KindMember {
		return s.applyMember(st, now)
	}
	cost, err := s.checkBudget(st, read, now)
	if err != nil {
		return false, err
	}
	changed, err = s.mergeByKind(st, read)
	if errors.Is(err, ErrNotMember) {
		s.pending.add(waitAuthor(OwnerOf(st)), st, OwnerOf(st) != st.Author)
	}
	if changed && cost > 0 {
		s.spend(OwnerOf(st), cost, st.ID)
	}
	return changed, err
}

// mergeRules has the function that stores each kind of statement, except member statements. mergeByKind
// has checked the body.
var mergeRules = map[stmt.Kind]func(*State, *stmt.Statement, *Decoded) (changed bool, err error){
	stmt.KindBase:    (*State).applyBase,
	stmt.KindVouch:   (*State).applyVouch,
	stmt.KindPublish: (*State).applyPublication,
	stmt.KindSealed:  (*State).applySealed,
	stmt.KindOwner:   (*State).applyOwner,
	stmt.KindSpec:    (*State).applySpec,
	stmt.KindSecret:  (*State).applySecret,
	stmt.KindRecord:  (*State).applyRecord,
	stmt.KindNode:    (*State).applyNode,
	stmt.KindClaim:   (*State).applyClaim,
}

// mergeByKind checks the author's role and the body, and then calls the rule for st.
func (s *State) mergeByKind(st *stmt.Statement, read *Decoded) (changed bool, err error) {
	merge, known := mergeRules[st.Kind]
	if !known {
		return false, fmt.Errorf("%w: %q is not a kind of state", stmt.ErrInvalid, st.Kind)
	}
	// A delegate may sign a spec or a record, so their rules check the role of the owner in the body.
	if st.Kind != stmt.KindSpec && st.Kind != stmt.KindRecord {
		err = s.checkRole(st.Author, st.Kind)
	}
	if err = cmp.Or(err, read.err); err != nil {
		return false, err
	}
	return merge(s, st, read)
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
	if (kind == stmt.KindBase || kind == stmt.KindVouch) && s.members.hasAnyRole(s.root, author) {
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

// ApplyVerified is [State.Apply] for a statement whose signature is already checked. Many States
// can share one check.
func (s *State) ApplyVerified(v stmt.Verified, now time.Time) (changed bool, err error) {
	st := v.Statement()
	if st == nil || st.Network != s.network {
		return false, fmt.Errorf("%w: not a statement of this network", stmt.ErrNetwork)
	}
	return s.applyTrusted(st, now)
}

// Held returns all stored statements in dependency order. Do not modify the byte slices.
func (s *State) Held() [][]byte { return s.currentIndex().rawStatements() }

// Fingerprint is equal for two States of one network exactly if they store the same statements,
// barring hash collisions. Pending statements do not count.
func (s *State) Fingerprint() stmt.ID { return s.ids.sum }

// Converse runs one anti-entropy session over rw, as initiator or responder. It passes the peer's
// statements to got, and does not change s. again reports that another session would bring more.
// Reads from rw must block until the peer has written.
func (s *State) Converse(rw io.ReadWriter, initiator bool, got func(raws [][]byte) error) (again bool, err error) {
	c := &Session{Conn: rw, idx: s.currentIndex(), Apply: got, BeforeFrame: func(int) {}}
	if initiator {
		return c.Initiate()
	}
	return false, c.Respond()
}

// Holds reports whether s stores the statement.
func (s *State) Holds(id stmt.ID) bool {
	return s.ids.has(id)
}
