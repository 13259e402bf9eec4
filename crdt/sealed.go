package crdt

import (
	"cmp"
	"crypto/ed25519"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
)

// MaxSealedNodes is how many nodes can open a Sealed.
const MaxSealedNodes = 8

// maxSealed is how many registers an owner can have, including emptied ones. Beyond that, the lowest slots stay.
const maxSealed = 1100

// Sealed is one of an owner's numbered registers for what only some nodes may read, and belongs to no instance. Slot 0
// has the webhooks, and the others have certificates.
type Sealed struct {
	Slot uint64 `cbor:"slot,omitempty"`
	// Box is encrypted to the owner and to Nodes, and Sum is that of its frame; see package seal.
	Box   []byte     `cbor:"box,omitempty"`
	Sum   [32]byte   `cbor:"sum"`
	Nodes []stmt.Key `cbor:"nodes,omitempty"`
	// Every member can read these.
	Name    string `cbor:"name,omitempty"`
	Public  []byte `cbor:"public,omitempty"`
	Expires int64  `cbor:"expires,omitempty"` // in Unix seconds. The register stays

	// These are in the envelope.
	Owner stmt.Key `cbor:"-"`
	Seq   uint64   `cbor:"-"`
}

func (w Sealed) validate() error {
	if len(w.Nodes) > MaxSealedNodes || len(w.Box) == 0 && len(w.Nodes) > 0 || w.Expires < 0 || w.Expires > stmt.MaxTime {
		return fmt.Errorf("%w: a box of %d bytes for %d nodes, until %d", stmt.ErrInvalid, len(w.Box), len(w.Nodes), w.Expires)
	}
	return nil
}

// SignSealed signs w. It replaces key's earlier statement for the slot if w.Seq is higher.
func SignSealed(key ed25519.PrivateKey, network stmt.NetworkID, w Sealed) ([]byte, error) {
	if err := w.validate(); err != nil {
		return nil, err
	}
	return stmt.SignBody(key, stmt.Statement{Kind: stmt.KindSealed, Network: network, Epoch: 1, Seq: w.Seq}, w)
}

func decodeSealed(st *stmt.Statement) (*Sealed, error) {
	w, err := unmarshalBody[Sealed](st)
	if err != nil {
		return nil, err
	}
	w.Owner, w.Seq = st.Author, st.Seq
	return w, w.validate()
}

// storedSealed is in a list by slot. Views share the lists, so a change makes a new one.
type storedSealed struct {
	*Sealed
	rec rec
}

func findSealed(list []storedSealed, slot uint64) (int, bool) {
	return slices.BinarySearchFunc(list, slot, func(w storedSealed, slot uint64) int { return cmp.Compare(w.Slot, slot) })
}

func (s *State) applySealed(st *stmt.Statement, read *Decoded) (bool, error) {
	list, _ := s.sealed.get(st.Author)
	at, exists := findSealed(list, read.sealed.Slot)
	rest := list[at:]
	if exists {
		if !recOf(st).supersedes(list[at].rec) {
			return false, fmt.Errorf("%w: sealed register %d of %s", ErrStale, read.sealed.Slot, st.Author)
		}
		s.ids.drop(list[at].rec.id)
		rest = rest[1:]
	} else if len(list) == maxSealed {
		if len(rest) == 0 {
			return false, fmt.Errorf("%w: %d sealed registers of %s", ErrQuota, len(list), st.Author)
		}
		s.ids.drop(rest[len(rest)-1].rec.id)
		rest = rest[:len(rest)-1]
	}
	s.sealed.set(st.Author, slices.Concat(list[:at], []storedSealed{{read.sealed, recOf(st)}}, rest))
	return true, nil
}

// dropSealed removes some of an owner's statements, and returns them.
func (s *State) dropSealed(owner stmt.Key, drops func(slot int) bool) (raws [][]byte) {
	list, _ := s.sealed.get(owner)
	var kept []storedSealed
	for _, w := range list {
		if drops(int(w.Slot)) {
			s.ids.drop(w.rec.id)
			raws = append(raws, w.rec.raw)
		} else {
			kept = append(kept, w)
		}
	}
	if len(kept) > 0 {
		s.sealed.set(owner, kept)
	} else if len(list) > 0 {
		s.sealed.delete(owner)
	}
	return raws
}

func (s *State) indexSealed(x *indexer) {
	for owner, list := range s.sealed.all() { // any order: the index is sorted
		for _, w := range list {
			x.listStatement(w.rec, classRegister, rankBase, stmt.KindSealed, owner[:], binary.BigEndian.AppendUint64(nil, w.Slot))
		}
	}
}

// SealedBy returns an owner's registers by slot, and their raw statements. Do not modify their slices.
func (v *View) SealedBy(owner stmt.Key) (all []Sealed, raws [][]byte) {
	list, _ := v.sealed.get(owner)
	for _, w := range list {
		all, raws = append(all, *w.Sealed), append(raws, w.rec.raw)
	}
	return all, raws
}

// SealedAt returns one register, which is empty if it was never written.
func (v *View) SealedAt(owner stmt.Key, slot uint64) Sealed {
	list, _ := v.sealed.get(owner)
	if at, exists := findSealed(list, slot); exists {
		return *list[at].Sealed
	}
	return Sealed{Owner: owner, Slot: slot}
}

// SealedFor returns the registers of one slot that name a node, by owner, without those of removed owners.
func (v *View) SealedFor(node stmt.Key, slot uint64) (out []Sealed) {
	for owner := range v.sealed.all() { // any order: sorted below
		if w := v.SealedAt(owner, slot); slices.Contains(w.Nodes, node) && v.OwnerAllowed(owner) {
			out = append(out, w)
		}
	}
	slices.SortFunc(out, func(a, b Sealed) int { return a.Owner.Compare(b.Owner) })
	return out
}
