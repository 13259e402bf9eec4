package crdt

import (
	"cmp"
	"crypto/ed25519"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// MaxPublications is how many packs one owner can have published at a time.
const MaxPublications = 64

// Publication is an owner's statement that nodes may give a pack to anybody. It fills one of the owner's
// slots. A withdrawal empties the slot for the next pack, so withdrawals do not pile up.
type Publication struct {
	Slot int    `cbor:"slot,omitempty"` // below MaxPublications
	Pack string `cbor:"pack,omitempty"` // "" in a withdrawal
	// Proof shows that the owner has the pack's root block. Only a node with that block can check it.
	Proof string `cbor:"proof,omitempty"`
	// Packages is the IPFS root of the pack with its kept packages, if those are published too.
	Packages string `cbor:"packages,omitempty"`

	// These are in the envelope. Seq orders the statements for one slot.
	Owner stmt.Key `cbor:"-"`
	Seq   uint64   `cbor:"-"`
}

func (p Publication) validate() error {
	switch {
	case p.Slot < 0 || p.Slot >= MaxPublications:
		return fmt.Errorf("%w: a publication in slot %d", stmt.ErrInvalid, p.Slot)
	case p.Pack != "" && !stmt.IsCID(p.Pack), !appspec.IsValidWord(p.Proof), (p.Pack == "") != (p.Proof == ""):
		return fmt.Errorf("%w: a publication needs a CID and a proof, or neither", stmt.ErrInvalid)
	case p.Packages != "" && (p.Pack == "" || !stmt.IsCID(p.Packages)):
		return fmt.Errorf("%w: published packages need a CID and a pack", stmt.ErrInvalid)
	}
	return nil
}

// SignPublication signs p. It replaces key's statement for that slot if p.Seq is higher. Errors wrap
// ErrInvalid.
func SignPublication(key ed25519.PrivateKey, network stmt.NetworkID, p Publication) ([]byte, error) {
	if err := p.validate(); err != nil {
		return nil, err
	}
	return stmt.SignBody(key, stmt.Statement{Kind: stmt.KindPublish, Network: network, Epoch: 1, Seq: p.Seq}, p)
}

func decodePublication(st *stmt.Statement) (*Publication, error) {
	p, err := unmarshalBody[Publication](st)
	if err != nil {
		return nil, err
	}
	p.Owner, p.Seq = st.Author, st.Seq
	return p, p.validate()
}

// storedPublication is an element of an owner's list, which is sorted by slot. A list is replaced, never
// modified, so Views and forks share it.
type storedPublication struct {
	Publication
	rec rec
}

func (s *State) applyPublication(st *stmt.Statement, read *Decoded) (bool, error) {
	p := *read.publication
	old, _ := s.publications.get(st.Author)
	next, r := slices.Clone(old), recOf(st)
	switch at, known := slices.BinarySearchFunc(old, p.Slot, func(o storedPublication, slot int) int { return cmp.Compare(o.Slot, slot) }); {
	case !known:
		next = slices.Insert(next, at, storedPublication{p, r})
	case !r.supersedes(old[at].rec):
		return false, fmt.Errorf("%w: publication %d of %s", ErrStale, p.Slot, st.Author)
	default:
		s.ids.drop(old[at].rec.id)
		next[at] = storedPublication{p, r}
	}
	s.publications.set(st.Author, next)
	return true, nil
}

// dropPublications removes an owner's statements for the matching slots, and returns them.
func (s *State) dropPublications(owner stmt.Key, matches func(slot int) bool) (raws [][]byte) {
	old, _ := s.publications.get(owner)
	var next []storedPublication
	for _, p := range old {
		if !matches(p.Slot) {
			next = append(next, p)
			continue
		}
		s.ids.drop(p.rec.id)
		raws = append(raws, p.rec.raw)
	}
	if len(next) > 0 {
		s.publications.set(owner, next)
	} else if len(old) > 0 {
		s.publications.delete(owner)
	}
	return raws
}

func (s *State) indexPublications(x *indexer) {
	for owner, list := range s.publications.all() { // any order: the index is sorted
		for _, p := range list {
			x.listStatement(p.rec, classRegister, rankBase, stmt.KindPublish, owner[:], []byte{byte(p.Slot)})
		}
	}
}

// Publications returns those that count, sorted by owner and slot: no withdrawals, and none of a removed
// owner. Their proofs are not checked. The caller owns the slice.
func (v *View) Publications() (out []Publication) {
	for owner, list := range v.publications.all() { // any order: sorted below
		for _, p := range list {
			if p.Pack != "" && v.OwnerAllowed(owner) {
				out = append(out, p.Publication)
			}
		}
	}
	slices.SortFunc(out, func(a, b Publication) int { return cmp.Or(a.Owner.Compare(b.Owner), cmp.Compare(a.Slot, b.Slot)) })
	return out
}

// PublicationsBy returns the last statement for each slot that an owner has used, also withdrawals, sorted
// by slot. The second result has their raw form.
func (v *View) PublicationsBy(owner stmt.Key) (out []Publication, raws [][]byte) {
	list, _ := v.publications.get(owner)
	for _, p := range list {
		out, raws = append(out, p.Publication), append(raws, p.rec.raw)
	}
	return out, raws
}
