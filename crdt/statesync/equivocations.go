package statesync

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

const equivocationsName = "equivocations"

// storedEquivocation is the form of an equivocation on disk.
type storedEquivocation struct {
	_    struct{} `cbor:",toarray"`
	At   int64    // Unix seconds
	A, B []byte
}

// equivocations is a Replica's record of equivocations.
type equivocations struct {
	counts map[stmt.Kind]uint64 // since Open
	list   []crdt.Equivocation  // oldest first
	dirty  bool
}

// add counts an equivocation, and keeps it if it is the first of its author and kind.
func (e *equivocations) add(x crdt.Equivocation, now time.Time) (first bool) {
	e.counts[x.Kind]++
	known := slices.ContainsFunc(e.list, func(k crdt.Equivocation) bool { return k.Author == x.Author && k.Kind == x.Kind })
	if known || len(e.list) >= crdt.MaxEquivocations {
		return false
	}
	x.FoundAt = time.Unix(now.Unix(), 0)
	e.list, e.dirty = append(e.list, x), true
	return true
}

// collectEquivocations takes the equivocations that the state has queued. The caller holds mu.
func (r *Replica) collectEquivocations() {
	for _, x := range r.state.TakeEquivocations() {
		if r.equivocations.add(x, r.cfg.Now()) {
			r.cfg.Logger.Warn("equivocation: a key has signed two different statements with the same epoch and seq",
				"author", x.Author, "kind", string(x.Kind), "epoch", x.Epoch, "seq", x.Seq)
		}
	}
}

// saveEquivocations writes the proofs to disk. They are local and not part of the state, so a
// failure only loses a report. The caller holds mu.
func (r *Replica) saveEquivocations() {
	e := &r.equivocations
	if !e.dirty {
		return
	}
	e.dirty = false
	b, err := encodeEquivocations(e.list)
	if err == nil {
		err = replaceFile(r.fsys, equivocationsName, b)
	}
	if err != nil {
		r.cfg.Logger.Warn("cannot save the equivocations; a restart will lose them", "err", err)
	}
}

// loadEquivocations reads the saved proofs. It ignores a damaged file.
func (r *Replica) loadEquivocations() error {
	e := &r.equivocations
	e.counts = map[stmt.Kind]uint64{}
	b, err := readSmall(r.fsys, equivocationsName, 2*crdt.MaxEquivocations*(stmt.MaxStatement+16))
	if err != nil {
		return fmt.Errorf("read %s: %w", equivocationsName, err)
	}
	list, err := decodeEquivocations(b, r.cfg.Network)
	if err != nil {
		r.cfg.Logger.Warn("cannot read the saved equivocations; starting without them", "err", err)
	}
	e.list = list
	for _, x := range list {
		r.state.MarkProven(x)
	}
	return nil
}

func encodeEquivocations(list []crdt.Equivocation) ([]byte, error) {
	kept := make([]storedEquivocation, len(list))
	for i, x := range list {
		kept[i] = storedEquivocation{At: x.FoundAt.Unix(), A: x.Raws[0], B: x.Raws[1]}
	}
	return encodeChecked(kept)
}

// decodeEquivocations decodes the file and verifies each proof again.
func decodeEquivocations(b []byte, network stmt.NetworkID) (list []crdt.Equivocation, err error) {
	if len(b) == 0 {
		return nil, nil
	}
	var kept []storedEquivocation
	if err := unmarshalChecked(equivocationsName, b, &kept); err != nil {
		return nil, err
	}
	if len(kept) > crdt.MaxEquivocations {
		return nil, fmt.Errorf("%s: %d proofs", equivocationsName, len(kept))
	}
	for _, k := range kept {
		e, err := k.verifyProof(network)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", equivocationsName, err)
		}
		list = append(list, e)
	}
	return list, nil
}

// verifyProof checks that the two statements conflict.
func (k storedEquivocation) verifyProof(network stmt.NetworkID) (crdt.Equivocation, error) {
	a, err := stmt.Verify(k.A, network)
	if err != nil {
		return crdt.Equivocation{}, err
	}
	b, err := stmt.Verify(k.B, network)
	if err != nil {
		return crdt.Equivocation{}, err
	}
	if a.Kind != b.Kind || a.ID == b.ID || a.Epoch != b.Epoch || a.Seq != b.Seq {
		return crdt.Equivocation{}, fmt.Errorf("%w: the two statements do not conflict", stmt.ErrInvalid)
	}
	return crdt.Equivocation{
		Author: b.Author, Kind: b.Kind, Epoch: b.Epoch, Seq: b.Seq,
		Raws: [2][]byte{k.A, k.B}, FoundAt: time.Unix(k.At, 0),
	}, nil
}

// Equivocations returns the first equivocation that this node has seen for each author and kind,
// sorted by author. Other nodes may know others. Do not modify the byte slices.
func (r *Replica) Equivocations() []crdt.Equivocation {
	r.mu.Lock()
	out := slices.Clone(r.equivocations.list)
	r.mu.Unlock()
	slices.SortFunc(out, func(a, b crdt.Equivocation) int {
		return cmp.Or(a.Author.Compare(b.Author), cmp.Compare(a.Kind, b.Kind))
	})
	return out
}
