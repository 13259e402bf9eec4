package crdt

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Limits of the stored equivocations.
const (
	equivocationsName = "equivocations"
	// MaxEquivocations is the most proofs that a node keeps: the first for each author and kind.
	MaxEquivocations = 256
	// maxQueuedConflicts is the most conflicts that a State queues for its Replica.
	maxQueuedConflicts = 64
)

// Equivocation is two different statements that one key signed for the same version: a register
// with one (boot epoch, seq), or one change of a document. An honest writer never does this, but
// two hosts that share a key do.
type Equivocation struct {
	Author     stmt.Key
	Kind       stmt.Kind // node, claim or spec
	Epoch, Seq uint64
	// Raws are the two statements, which are the proof.
	Raws    [2][]byte
	FoundAt time.Time // by this node's clock
}

// conflictKey identifies an author and a kind. One proof for each is enough.
type conflictKey struct {
	author stmt.Key
	kind   stmt.Kind
}

// conflict is an equivocation that a State queues for its Replica.
type conflict struct {
	kind stmt.Kind
	a, b rec
}

// conflictsWith reports whether r and old are different statements with the same (epoch, seq).
func (r rec) conflictsWith(old rec) bool {
	return r.epoch == old.epoch && r.seq == old.seq && r.id != old.id
}

// checkNewer returns ErrStale unless the register statement r supersedes old. Before the signature
// check (verified is false), it lets an author's first conflicting statement pass. If that
// signature is valid, the second call reports the equivocation.
func (s *State) checkNewer(kind stmt.Kind, r, old rec, verified bool) error {
	twin := r.conflictsWith(old)
	if twin && verified {
		s.reportConflict(kind, old, r)
	}
	if r.supersedes(old) || twin && !verified && s.queueConflicts && !s.provenConflicts[conflictKey{r.author, kind}] && len(s.provenConflicts) < MaxEquivocations {
		return nil
	}
	return fmt.Errorf("%w: %s register of %s", ErrStale, kind, r.author)
}

func (s *State) reportConflict(kind stmt.Kind, a, b rec) {
	if !s.queueConflicts {
		return
	}
	if len(s.provenConflicts) < MaxEquivocations {
		s.provenConflicts[conflictKey{b.author, kind}] = true
	}
	if len(s.conflicts) < maxQueuedConflicts {
		s.conflicts = append(s.conflicts, conflict{kind, a, b})
	}
}

// storedEquivocation is the form of an equivocation on disk.
type storedEquivocation struct {
	_    struct{} `cbor:",toarray"`
	At   int64    // Unix seconds
	A, B []byte
}

// equivocations is a Replica's record of equivocations.
type equivocations struct {
	counts map[stmt.Kind]uint64 // since Open
	list   []Equivocation       // oldest first
	known  map[conflictKey]bool // the keys in list
	dirty  bool
}

func (e *equivocations) add(x conflict, now time.Time) (first bool) {
	e.counts[x.kind]++
	k := conflictKey{x.b.author, x.kind}
	if e.known[k] || len(e.list) >= MaxEquivocations {
		return false
	}
	e.known[k], e.dirty = true, true
	e.list = append(e.list, Equivocation{
		Author: x.b.author, Kind: x.kind, Epoch: x.b.epoch, Seq: x.b.seq,
		Raws: [2][]byte{x.a.raw, x.b.raw}, FoundAt: time.Unix(now.Unix(), 0),
	})
	return true
}

// collectEquivocations takes the equivocations that the state has queued. The caller holds mu.
func (r *Replica) collectEquivocations() {
	for _, x := range r.state.conflicts {
		if r.equivocations.add(x, r.cfg.Now()) {
			r.cfg.Logger.Warn("equivocation: a key has signed two different statements with the same epoch and seq", "author", x.b.author, "kind", string(x.kind), "epoch", x.b.epoch, "seq", x.b.seq)
		}
	}
	r.state.conflicts = nil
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
		err = writeAtomic(r.fsys, equivocationsName, func(w io.Writer) error {
			_, err := w.Write(b)
			return err
		})
	}
	if err != nil {
		r.cfg.Logger.Warn("cannot save the equivocations; a restart will lose them", "err", err)
	}
}

// loadEquivocations reads the saved proofs. It ignores a damaged file.
func (r *Replica) loadEquivocations() error {
	e := &r.equivocations
	e.counts, e.known = map[stmt.Kind]uint64{}, map[conflictKey]bool{}
	b, err := readSmall(r.fsys, equivocationsName, 2*MaxEquivocations*(stmt.MaxStatement+16))
	if err != nil {
		return fmt.Errorf("read %s: %w", equivocationsName, err)
	}
	list, err := decodeEquivocations(b, r.cfg.Network)
	if err != nil {
		r.cfg.Logger.Warn("cannot read the saved equivocations; starting without them", "err", err)
	}
	e.list = list
	for _, x := range list {
		k := conflictKey{x.Author, x.Kind}
		e.known[k], r.state.provenConflicts[k] = true, true
	}
	return nil
}

func encodeEquivocations(list []Equivocation) ([]byte, error) {
	kept := make([]storedEquivocation, len(list))
	for i, x := range list {
		kept[i] = storedEquivocation{At: x.FoundAt.Unix(), A: x.Raws[0], B: x.Raws[1]}
	}
	b, err := stmt.Marshal(kept)
	return append(binary.LittleEndian.AppendUint32(nil, crc32.Checksum(b, castagnoli)), b...), err
}

// decodeEquivocations decodes the file and verifies each proof again.
func decodeEquivocations(b []byte, network stmt.NetworkID) (list []Equivocation, err error) {
	if len(b) == 0 {
		return nil, nil
	}
	if len(b) < 4 || crc32.Checksum(b[4:], castagnoli) != binary.LittleEndian.Uint32(b) {
		return nil, fmt.Errorf("%s is damaged", equivocationsName)
	}
	var kept []storedEquivocation
	if err := stmt.Unmarshal(b[4:], &kept); err != nil {
		return nil, fmt.Errorf("%s: %w", equivocationsName, err)
	}
	if len(kept) > MaxEquivocations {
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
func (k storedEquivocation) verifyProof(network stmt.NetworkID) (Equivocation, error) {
	a, err := stmt.Verify(k.A, network)
	if err != nil {
		return Equivocation{}, err
	}
	b, err := stmt.Verify(k.B, network)
	if err != nil {
		return Equivocation{}, err
	}
	if a.Kind != b.Kind || a.ID == b.ID || a.Epoch != b.Epoch || a.Seq != b.Seq {
		return Equivocation{}, fmt.Errorf("%w: the two statements do not conflict", ErrInvalid)
	}
	return Equivocation{
		Author: b.Author, Kind: b.Kind, Epoch: b.Epoch, Seq: b.Seq,
		Raws: [2][]byte{k.A, k.B}, FoundAt: time.Unix(k.At, 0),
	}, nil
}

// Equivocations returns the first equivocation that this node has seen for each author and kind,
// sorted by author. Other nodes may know others. Do not modify the byte slices.
func (r *Replica) Equivocations() []Equivocation {
	r.mu.Lock()
	out := slices.Clone(r.equivocations.list)
	r.mu.Unlock()
	slices.SortFunc(out, func(a, b Equivocation) int {
		return cmp.Or(a.Author.Compare(b.Author), cmp.Compare(a.Kind, b.Kind))
	})
	return out
}
