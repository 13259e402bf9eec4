package crdt

import (
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Limits of the stored equivocations.
const (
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
		s.conflicts = append(s.conflicts, Equivocation{Author: b.author, Kind: kind, Epoch: b.epoch, Seq: b.seq, Raws: [2][]byte{a.raw, b.raw}})
	}
}
