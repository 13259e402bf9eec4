package guestmesh

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
)

// Limits of a Verifier.
const (
	// MaxBytes limits the stored statements. 256 instances with 1,000 claims need about a third.
	MaxBytes = 4 << 20
	// maxPending limits the statements that wait for others. With an honest host, none has to wait.
	maxPending = 128
	// maxTracked limits the statements of a round that are tracked. It is more than can be stored.
	maxTracked = 1 << 15
)

// Errors of [Verifier.Tell], beside those of crdt.State.Apply.
var (
	// ErrUnwanted means that a statement does not concern the guest's owner.
	ErrUnwanted = errors.New("the statement does not concern this guest")
	// ErrFull means that the guest has reached MaxBytes.
	ErrFull = errors.New("the guest has no room for more statements")
)

// Verifier derives the guest's peers from signed statements. It is pure, and for one goroutine.
type Verifier struct {
	pin          Pin
	confidential bool // the guest is confidential; see admitsPeer
	state        *crdt.State
	bytes        int  // upper bound for the size of state
	full         bool // until the round ends
	byteLimit    int  // MaxBytes, except in tests

	round, set             map[guestwire.Name]receivedStatement // received in this round; the whole set after the last round
	gone                   map[guestwire.Name]bool              // removed in this round
	overflow, lastOverflow bool                                 // this round exceeded maxTracked; the last round did
	claims                 map[claimVersion]bool                // the stored claims of set, and those stored since
	trackLimit             int                                  // maxTracked, except in tests
}

type receivedStatement struct {
	id    stmt.ID      // zero: not a valid statement
	claim claimVersion // zero: not a claim
}

// claimVersion identifies a claim's statement by its node's sequence number.
type claimVersion struct {
	node       stmt.Key
	epoch, seq uint64
}

// NewVerifier returns a Verifier without statements.
func NewVerifier(pin Pin) *Verifier {
	v := &Verifier{pin: pin, state: newState(pin), byteLimit: MaxBytes, trackLimit: maxTracked}
	v.Begin()
	return v
}

func newState(pin Pin) *crdt.State { return crdt.NewState(pin.networkID(), pin.Root, crdt.NewModel()) }

// Tell applies one statement, or returns why it was refused. A statement that is already stored is
// not an error. The caller must not modify raw afterwards.
func (v *Verifier) Tell(raw []byte) error {
	st, err := stmt.Peek(raw, v.pin.networkID())
	v.trackStatement(raw, st)
	if err != nil {
		return err
	}
	return v.applyStatement(raw, st)
}

func (v *Verifier) applyStatement(raw []byte, st *stmt.Statement) error {
	if !crdt.Concerns(st, v.pin.Owner) {
		return fmt.Errorf("%w: a %s statement of %s", ErrUnwanted, st.Kind, st.Author)
	}
	if v.state.Holds(st.ID) {
		return nil
	}
	if v.full = v.full || v.bytes+len(raw) > v.byteLimit && !v.recountBytes(len(raw)); v.full {
		return ErrFull
	}
	// Pass no time, because the host controls the guest's clock. The nodes that store the statement
	// have checked whether its invite had expired.
	changed, err := v.state.Apply(raw, time.Time{})
	if changed {
		v.bytes += len(raw)
	}
	// The state has now dropped the claim's former version. Until the round ends, the new one stands in.
	if changed && st.Kind == stmt.KindClaim && v.claims != nil && len(v.claims) < 2*v.trackLimit {
		v.claims[claimVersion{st.Author, st.Epoch, st.Seq}] = true
	}
	if v.state.Pending() > maxPending {
		v.dropPending()
	}
	return err
}

// Begin starts a new stream of updates, and discards the unfinished round of an earlier stream.
func (v *Verifier) Begin() {
	v.round, v.gone, v.overflow = map[guestwire.Name]receivedStatement{}, map[guestwire.Name]bool{}, false
}

// trackStatement adds raw to the current round. st is nil if raw could not be parsed.
func (v *Verifier) trackStatement(raw []byte, st *stmt.Statement) {
	if len(v.round) >= v.trackLimit {
		v.overflow = true
		return
	}
	var t receivedStatement
	if st != nil {
		t.id = st.ID
		if st.Kind == stmt.KindClaim {
			t.claim = claimVersion{st.Author, st.Epoch, st.Seq}
		}
	}
	v.round[guestwire.NameOf(raw)] = t
}

// Gone removes a statement of an earlier round from the set.
func (v *Verifier) Gone(n guestwire.Name) {
	if _, ok := v.set[n]; ok {
		v.gone[n] = true
	}
}

// recountBytes recomputes the stored size, and reports whether more bytes fit.
func (v *Verifier) recountBytes(more int) bool {
	v.bytes = 0
	for _, raw := range v.state.Held() {
		v.bytes += len(raw)
	}
	return v.bytes+more <= v.byteLimit
}

// dropPending rebuilds the state without the statements that wait for others.
func (v *Verifier) dropPending() {
	fresh := newState(v.pin)
	for _, raw := range v.state.Held() {
		// This cannot fail: the statements were applied before, in this order.
		_, _ = fresh.Apply(raw, time.Time{})
	}
	v.state = fresh
}

// End ends a round, which was incremental if since is set. Claims outside the resulting set no
// longer count: they may have ended, and no statement would show that.
func (v *Verifier) End(since bool) {
	if since {
		v.overflow = v.overflow || len(v.set)+len(v.round) > v.trackLimit
		for n := range v.gone {
			delete(v.set, n)
		}
	} else {
		v.set = map[guestwire.Name]receivedStatement{}
	}
	if !since || !v.overflow { // otherwise the report requests the full set
		maps.Copy(v.set, v.round)
	}
	v.claims = map[claimVersion]bool{}
	for _, t := range v.set {
		if t.claim != (claimVersion{}) && v.state.Holds(t.id) {
			v.claims[t.claim] = true
		}
	}
	v.lastOverflow, v.full = v.overflow, false
	v.Begin()
}

// Acknowledge returns the fields of the [guestwire.MeshReport] for the last round: the hash of the
// received set, the statements that are not stored, and whether the full set is needed.
func (v *Verifier) Acknowledge() (sum guestwire.Name, again []guestwire.Name, all bool) {
	for n, t := range v.set {
		if !v.state.Holds(t.id) {
			again = append(again, n)
		}
	}
	slices.SortFunc(again, guestwire.Name.Compare)
	if len(again) > guestwire.MaxAgain {
		return guestwire.Sum(v.set), nil, true
	}
	return guestwire.Sum(v.set), again, v.lastOverflow
}

// Held returns the number of stored statements.
func (v *Verifier) Held() int { return len(v.state.Held()) }

// Lasting returns the stored statements that must survive a reboot: all except claims.
func (v *Verifier) Lasting() [][]byte { return v.state.Lasting() }

// Parties returns the guest's peers. There are none until the first round has ended.
func (v *Verifier) Parties() []reach.Party {
	return reach.OfReplica(v.currentView(), v.pin.Owner, v.pin.Instance, v.pin.Slot, v.pin.Node)
}

// Own returns the node's claim for this guest, if there is one.
func (v *Verifier) Own() (crdt.Claim, bool) {
	isOwn := func(c crdt.Claim) bool { return c.Node == v.pin.Node && c.Slot == v.pin.Slot && c.Owner == v.pin.Owner }
	return lists.Find(v.currentView().Claims(v.pin.Instance), isOwn)
}

func (v *Verifier) currentView() roundView {
	view := roundView{View: v.state.View(), claims: v.claims}
	if v.confidential {
		view.confidential = v.pin.Instance
	}
	return view
}

// roundView is a View that has only the claims of the last round's set, and newer ones.
type roundView struct {
	*crdt.View
	claims       map[claimVersion]bool
	confidential string // the guest's instance, if that is confidential
}

func (b roundView) Claims(instance string) []crdt.Claim {
	if b.confidential != "" && !admitsPeer(b.View, b.confidential, instance) {
		return nil
	}
	var out []crdt.Claim
	for _, c := range b.View.Claims(instance) {
		if b.claims[claimVersion{c.Node, c.Epoch, c.Seq}] {
			out = append(out, c)
		}
	}
	return out
}
