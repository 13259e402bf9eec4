package crdt

import (
	"fmt"
	"math"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// An owner that deletes many instances lists them in rounds, and replaces the pages of old rounds by a cutoff. An
// instance's ID fixes its segment, and each segment counts its own rounds. Round 0 has no cutoff, so its pages stay.
// Decision 94 has the reasons.

const (
	numSegments = 8
	// openRounds is how many of a segment's latest rounds a cutoff leaves alone.
	openRounds = 2
	// roundShift is the position of the round in an instance's counter. The ID is a hash of that counter.
	roundShift = 32
	maxRound   = math.MaxInt32
	// maxWitnessed limits ownerState.witnessed.
	maxWitnessed = 4 * MaxInstances
)

func segmentOf(d appspec.DocID) int { return int(d[0] >> 5) }

// cutoffBody deletes the instances of a segment that were created from round 1 until before the statement's round,
// except those in Keep.
type cutoffBody struct {
	Segment int            `cbor:"seg,omitempty"`
	Keep    []keptInstance `cbor:"keep,omitempty"`
	Count   uint32         `cbor:"n,omitempty"` // of the segment's deletions that no page lists any more
}

type keptInstance struct {
	_     struct{} `cbor:",toarray"`
	ID    appspec.DocID
	Round uint64 // of its creation; 0 stands for any, because the writer lacked the document
}

func (b ownerBody) checkCutoff(round uint64) error {
	c := b.Cutoff
	if c == nil {
		return nil
	}
	if round < 1 || round > maxRound || c.Segment < 0 || c.Segment >= numSegments || len(b.Live)+len(b.Dead)+len(b.Devices)+len(b.Gone) > 0 {
		return fmt.Errorf("%w: cutoff of segment %d before round %d", stmt.ErrInvalid, c.Segment, round)
	}
	for i, k := range c.Keep {
		if segmentOf(k.ID) != c.Segment || k.Round >= round || i > 0 && compareDocs(c.Keep[i-1].ID, k.ID) >= 0 {
			return fmt.Errorf("%w: a cutoff keeps %s out of order, or outside its range", stmt.ErrInvalid, k.ID)
		}
	}
	return nil
}

// newOwnerStmt puts a page in round 0 unless it lists only instances, all of one segment.
func newOwnerStmt(st *stmt.Statement, read *Decoded) *ownerStmt {
	b := read.owner
	s := &ownerStmt{rec: recOf(st), body: b, pages: b.pageBits(), opaque: read.opaque}
	for segment := range numSegments {
		isPage := s.pages != 0 && s.pages&^(0xff<<(8*segment)) == 0 && len(b.Devices)+len(b.Gone) == 0
		if (isPage || b.Cutoff != nil && b.Cutoff.Segment == segment) && st.Epoch > 0 && st.Epoch <= maxRound {
			s.segment, s.round = segment, st.Epoch
		}
	}
	return s
}

// cutsOff reports whether the cutoff s deletes an instance of its segment. Round 0 asks whether s may do so.
func (s *ownerStmt) cutsOff(id appspec.DocID, round uint64) bool {
	keep := s.body.Cutoff.Keep
	at, isKept := slices.BinarySearchFunc(keep, id, func(k keptInstance, id appspec.DocID) int { return compareDocs(k.ID, id) })
	return max(round, 1) < s.round && (!isKept || keep[at].Round != 0 && keep[at].Round != round)
}

// subsumes reports whether s makes o unnecessary. A cutoff must delete every instance that o deletes.
func (s *ownerStmt) subsumes(o *ownerStmt) bool {
	switch {
	case s.segment != o.segment:
		return false
	case s.body.Cutoff == nil:
		return o.body.Cutoff == nil && s.round == o.round && s.body.subsumes(o.body)
	case o.body.Cutoff != nil:
		return o.round <= s.round && !slices.ContainsFunc(s.body.Cutoff.Keep, func(k keptInstance) bool { return o.cutsOff(k.ID, k.Round) })
	}
	return o.round > 0 && o.round < s.round && !slices.ContainsFunc(s.body.Cutoff.Keep, func(k keptInstance) bool {
		_, isDead := slices.BinarySearchFunc(o.body.Dead, k.ID, compareDocs)
		return isDead && k.Round <= o.round
	})
}

// segmentState sums up the stored statements of a segment.
type segmentState struct {
	first  uint64 // the round of the latest cutoff
	latest uint64 // the round of the latest page
	count  uint32 // see cutoffBody
}

// segments returns zeros if the owner has no rounds. o may be nil.
func (o *ownerState) segments() (all [numSegments]segmentState) {
	if o == nil {
		return all
	}
	for _, st := range o.stmts { // any order: maxima
		g := &all[st.segment]
		if st.body.Cutoff != nil {
			g.first, g.count = max(g.first, st.round), max(g.count, st.body.Cutoff.Count)
		} else {
			g.latest = max(g.latest, st.round)
		}
	}
	return all
}

func (o *ownerState) hasRounds() bool { return o.segments() != [numSegments]segmentState{} }

// isDeleted reports whether a page or a cutoff deletes the instance with this ID and counter. o may be nil.
func (o *ownerState) isDeleted(id appspec.DocID, counter uint64) bool {
	return o != nil && !o.closed && (o.dead[id] || o.isCutOff(id, counter>>roundShift))
}

func (o *ownerState) isCutOff(id appspec.DocID, round uint64) bool {
	if round == 0 {
		return false
	}
	for _, st := range o.stmts { // any order: one is enough
		if st.body.Cutoff != nil && st.segment == segmentOf(id) && st.cutsOff(id, round) {
			return true
		}
	}
	return false
}

// listedLive returns the instances that st lists as live, unless a later cutoff has replaced that list. first is the
// round of its segment's latest cutoff.
func (o *ownerState) listedLive(st *ownerStmt, first uint64) (live []appspec.DocID) {
	if st.round > 0 && st.round < first {
		return nil
	} else if st.body.Cutoff == nil {
		return st.body.Live
	}
	for _, k := range st.body.Cutoff.Keep {
		if !o.isCutOff(k.ID, k.Round) {
			live = append(live, k.ID)
		}
	}
	return live
}

// witnessDeletion lets a node's Views report the deletion of d for a while, even if a cutoff follows at once. The
// node needs that time to end the VM and to mark its volumes.
func (s *State) witnessDeletion(d *document) {
	o := s.owners[d.owner]
	if s.isLocal && d.counter>>roundShift > 0 && s.members.budget[d.owner] == 0 {
		o.witnessed = slices.Concat(o.witnessed[max(0, len(o.witnessed)+1-maxWitnessed):], []appspec.DocID{d.id})
	}
}

// CheckRounds refuses two kinds of a client's statements that the merge would accept:
//
//   - a new instance in a round that is no longer open, because a cutoff without it may be under way
//   - pages that bring an owner close to its limit of statements
func (s Local) CheckRounds(sts []*stmt.Statement) error {
	crowding := 0
	for _, st := range sts {
		o := s.owners[st.Author]
		if st.Kind != stmt.KindSpec && st.Kind != stmt.KindOwner || s.ids.has(st.ID) || o == nil {
			continue
		}
		switch read := DecodeBody(st); {
		case read.err != nil: // the merge reports it
		case st.Kind == stmt.KindSpec && read.spec.isRoot():
			id, round := read.spec.instanceID(st.Author), read.spec.Counter>>roundShift
			if round > 0 && !o.live[id] && round+openRounds <= o.segments()[segmentOf(id)].latest {
				return fmt.Errorf("%w: instance %s was signed on an outdated state", ErrStale, id)
			}
		case st.Kind == stmt.KindOwner && len(o.stmts) >= s.limits.owner-s.limits.owner/8:
			add := newOwnerStmt(st, read)
			crowding += 1 - lists.CountValues(o.stmts, func(have *ownerStmt) bool { return add.covers(have) || have.covers(add) })
		}
	}
	if crowding > 0 {
		return fmt.Errorf("%w: too many instances were created or deleted at the same moment", ErrStale)
	}
	return nil
}
