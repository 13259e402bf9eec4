package custody

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/crdt/stmt"
)

// News are signed statements and marks. A holder verifies each, so anybody may deliver them.
type News struct {
	Statements [][]byte `cbor:"statements,omitempty" json:"statements,omitempty"` // see crdt.State.GrantStatements
	Marks      [][]byte `cbor:"marks,omitempty" json:"marks,omitempty"`
}

// Request asks a holder for the key of an instance.
type Request struct {
	Instance string   `cbor:"instance" json:"instance"`
	Evidence Evidence `cbor:"evidence" json:"evidence"`
	// Roots are the pack and base of the launch; for a key keeper, a granted pack with its base.
	Roots Roots `cbor:"roots" json:"roots"`
}

// Answer gives one guest the key of an instance.
type Answer struct {
	GuestKey stmt.Key `cbor:"key" json:"guest_key"`
	Box      []byte   `cbor:"box" json:"box"` // a parcel, encrypted to GuestKey
}

// parcel is the content of an Answer. It needs no signature: only a holder knows Key, and nobody can change
// the box without opening it.
type parcel struct {
	Instance string   `cbor:"instance"`
	Key      []byte   `cbor:"key"`
	From     stmt.Key `cbor:"from"` // the holder's node, or the owner
	News     News     `cbor:"news"`
	// Epoch and Generation are those of the holder's spec.
	Epoch      uint64 `cbor:"epoch"`
	Generation uint64 `cbor:"generation"`
}

// maxKnown limits the statements of a holder, in bytes. An owner's secrets have at most 8 MiB.
const maxKnown = 12 << 20

// knowledge is what a holder has verified about one owner.
type knowledge struct {
	network stmt.NetworkID
	owner   stmt.Key
	vendor  [][]byte // see Verifier.Vendor
	state   *crdt.State
	bytes   int // upper bound for the statements in state
	marks   Marks
}

func newKnowledge(network stmt.NetworkID, root, owner stmt.Key, vendor [][]byte) *knowledge {
	return &knowledge{network: network, owner: owner, vendor: vendor, state: crdt.NewState(network, root, crdt.NewModel())}
}

// learn applies all that is valid. It returns the first fault that an honest sender cannot cause.
func (k *knowledge) learn(n News) (first error) {
	for _, raw := range n.Statements {
		first = cmp.Or(first, k.learnStatement(raw))
	}
	view := k.state.View()
	for _, raw := range n.Marks {
		_, err := k.marks.Add(view, raw)
		first = cmp.Or(first, err)
	}
	k.marks.Prune(view)
	return first
}

func (k *knowledge) learnStatement(raw []byte) error {
	st, err := stmt.Peek(raw, k.network)
	if err != nil {
		return err
	}
	concerns := st.Kind == stmt.KindSecret && st.Author == k.owner || st.Kind != stmt.KindClaim && crdt.Concerns(st, k.owner)
	if !concerns || k.state.Holds(st.ID) {
		return nil
	}
	if k.bytes+len(raw) > maxKnown {
		k.bytes = 0
		for _, held := range k.state.Held() {
			k.bytes += len(held)
		}
		if k.bytes+len(raw) > maxKnown {
			return errors.New("there is no room for more statements")
		}
	}
	// Pass no time, because the host controls a guest's clock.
	changed, err := k.state.Apply(bytes.Clone(raw), time.Time{})
	if changed {
		k.bytes += len(raw)
	}
	if err != nil && !crdt.IsBenign(err) {
		return err
	}
	return nil
}

// answer is all that a holder does.
func (k *knowledge) answer(r Request, key instancekey.Key, from stmt.Key) (Answer, error) {
	view := k.state.View()
	if _, err := (Verifier{view, k.vendor}).Verify(r.Instance, r.Evidence, r.Roots); err != nil {
		return Answer{}, err
	}
	doc, err := appspec.ParseDocID(r.Instance)
	if err != nil {
		return Answer{}, err
	}
	spec, _ := view.Instance(r.Instance)
	content, err := stmt.Marshal(parcel{
		Instance: r.Instance, Key: key[:], From: from, Epoch: spec.Epoch, Generation: spec.Generation,
		News: News{k.state.GrantStatements(doc, []stmt.Key{r.Evidence.Node}), k.marks.Of(r.Instance)},
	})
	if err != nil {
		return Answer{}, err
	}
	var box bytes.Buffer
	w, err := seal.Writer(&box, r.Evidence.GuestKey)
	if err == nil {
		_, err = w.Write(content)
		err = errors.Join(err, w.Close())
	}
	if err != nil {
		return Answer{}, fmt.Errorf("encrypt the key: %w", err)
	}
	return Answer{r.Evidence.GuestKey, box.Bytes()}, nil
}

// Owner is the holder that has the owner's key. It is not safe for concurrent use.
type Owner struct {
	key ed25519.PrivateKey
	*knowledge
}

// NewOwner returns a holder that knows no statement yet. vendor is nil outside tests; see Verifier.Vendor.
func NewOwner(network stmt.NetworkID, root stmt.Key, key ed25519.PrivateKey, vendor [][]byte) *Owner {
	return &Owner{key, newKnowledge(network, root, stmt.KeyOf(key), vendor)}
}

// Learn keeps all that is valid in n, and returns an error if something is forged.
func (o *Owner) Learn(n News) error { return o.learn(n) }

// View returns the statements that the owner has learned.
func (o *Owner) View() *crdt.View { return o.state.View() }

// Answer gives an instance's key to a guest whose evidence satisfies the grant.
func (o *Owner) Answer(r Request) (Answer, error) {
	return o.answer(r, instancekey.Derive(o.key, r.Instance), o.owner)
}
