package state

import (
	"crypto/ed25519"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// MaxWebhookNodes is how many nodes can read an owner's Webhooks.
const MaxWebhookNodes = 8

// Webhooks is an owner's one register with the URLs that nodes call when something needs attention. An empty one has none.
type Webhooks struct {
	// Box is encrypted to the owner and to Nodes, and Sum is that of its frame; see package seal.
	Box []byte   `cbor:"box,omitempty"`
	Sum [32]byte `cbor:"sum"`
	// Nodes are in the order in which they speak.
	Nodes []stmt.Key `cbor:"nodes,omitempty"`

	// These are in the envelope.
	Owner stmt.Key `cbor:"-"`
	Seq   uint64   `cbor:"-"`
}

func (w Webhooks) validate() error {
	if len(w.Nodes) > MaxWebhookNodes || len(w.Box) == 0 && len(w.Nodes) > 0 {
		return fmt.Errorf("%w: webhooks of %d bytes for %d nodes", ErrInvalid, len(w.Box), len(w.Nodes))
	}
	return nil
}

// SignWebhooks signs w. It replaces key's earlier statement if w.Seq is higher.
func SignWebhooks(key ed25519.PrivateKey, network stmt.NetworkID, w Webhooks) ([]byte, error) {
	if err := w.validate(); err != nil {
		return nil, err
	}
	return stmt.SignBody(key, stmt.Statement{Kind: stmt.KindWebhooks, Network: network, Epoch: 1, Seq: w.Seq}, w)
}

func decodeWebhooks(st *stmt.Statement) (*Webhooks, error) {
	w, err := unmarshalBody[Webhooks](st)
	if err != nil {
		return nil, err
	}
	w.Owner, w.Seq = st.Author, st.Seq
	return w, w.validate()
}

type storedWebhooks struct {
	*Webhooks
	rec rec
}

func (s *State) applyWebhooks(st *stmt.Statement, read *Decoded) (bool, error) {
	if old, ok := s.webhooks.get(st.Author); ok && !recOf(st).supersedes(old.rec) {
		return false, fmt.Errorf("%w: the webhooks of %s", ErrStale, st.Author)
	}
	s.dropWebhooks(st.Author)
	s.webhooks.set(st.Author, storedWebhooks{read.webhooks, recOf(st)})
	return true, nil
}

// dropWebhooks removes an owner's statement, and returns it if there was one.
func (s *State) dropWebhooks(owner stmt.Key) [][]byte {
	old, ok := s.webhooks.get(owner)
	if !ok {
		return nil
	}
	s.ids.drop(old.rec.id)
	s.webhooks.delete(owner)
	return [][]byte{old.rec.raw}
}

func (s *State) indexWebhooks(x *indexer) {
	for owner, w := range s.webhooks.all() { // any order: the index is sorted
		x.listStatement(w.rec, classRegister, rankBase, stmt.KindWebhooks, owner[:])
	}
}

// WebhooksBy returns an owner's last statement and its raw form, or zero values. Do not modify the slices.
func (v *View) WebhooksBy(owner stmt.Key) (Webhooks, []byte) {
	w, ok := v.webhooks.get(owner)
	if !ok {
		return Webhooks{}, nil
	}
	return *w.Webhooks, w.rec.raw
}

// WebhooksFor returns the statements that name a node, by owner, without those of removed owners.
func (v *View) WebhooksFor(node stmt.Key) (out []Webhooks) {
	for owner, w := range v.webhooks.all() { // any order: sorted below
		if slices.Contains(w.Nodes, node) && v.OwnerAllowed(owner) {
			out = append(out, *w.Webhooks)
		}
	}
	slices.SortFunc(out, func(a, b Webhooks) int { return a.Owner.Compare(b.Owner) })
	return out
}
