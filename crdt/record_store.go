package crdt

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// A record may be larger than a statement, so it is signed in parts. A State keeps the parts in series, newest first:
// one for each instance and signer, and one for the owner's deletions. A delegate therefore cannot push the owner's
// records out.

const (
	// MaxRecords is how many releases of an instance have a record.
	MaxRecords = 10

	recordPartBytes  = 7 << 10
	maxRecordParts   = 96 // enough for a spec and twice MaxSecrets values
	maxDelegateParts = 3
	// maxRecordsCost limits the records of one owner, in the unit of budgets. Deletions take at most a quarter.
	maxRecordsCost = 16 << 20
)

// recordBody is the body of a record statement. In the envelope, Seq is the record's number. Epoch is the spec's
// generation, or for a deletion the number of the owner's deletions.
type recordBody struct {
	Instance  appspec.DocID `cbor:"inst"`
	Owner     stmt.Key      `cbor:"own,omitzero"` // only from a delegate
	Deleted   bool          `cbor:"gone,omitempty"`
	DropsFrom uint64        `cbor:"drop,omitempty"`
	Sum       stmt.ID       `cbor:"sum"` // of the data of all parts
	Part      int           `cbor:"part,omitempty"`
	Data      []byte        `cbor:"data"`
}

func (b *recordBody) validate(st *stmt.Statement) error {
	switch {
	case st.Seq < 1 || st.Seq > math.MaxInt32 || !appspec.IsValidCounter(st.Epoch) || b.Part < 0 || b.Part >= maxRecordParts:
		return fmt.Errorf("%w: part %d of record %d", stmt.ErrInvalid, b.Part, st.Seq)
	case !b.Owner.IsZero() && (b.Owner == st.Author || b.Deleted || b.Part >= maxDelegateParts):
		return fmt.Errorf("%w: a delegate's record of a deletion, or in more than %d parts", stmt.ErrInvalid, maxDelegateParts)
	}
	return nil
}

// recordPart is an element of an owner's list, which is sorted by compareParts. A list is replaced, never modified,
// so Views and forks share it.
type recordPart struct {
	rec
	doc       appspec.DocID
	deleted   bool
	sum       stmt.ID
	index     int
	dropsFrom uint64
	data      []byte
}

func (p *recordPart) cost() uint64 { return statementCost + byteCost*uint64(len(p.raw)) }

func (p *recordPart) isOfRecord(o *recordPart) bool {
	return p.sum == o.sum && p.epoch == o.epoch && p.seq == o.seq && p.doc == o.doc && p.author == o.author && p.deleted == o.deleted
}

func compareSeries(a, b *recordPart) int {
	if a.deleted || b.deleted { // deletions are one series, which comes first
		return lists.CompareBools(b.deleted, a.deleted)
	}
	return cmp.Or(compareDocs(a.doc, b.doc), a.author.Compare(b.author))
}

// compareAges sorts the newest record first, and its parts in order.
func compareAges(a, b *recordPart) int {
	return cmp.Or(cmp.Compare(b.epoch, a.epoch), cmp.Compare(b.seq, a.seq), a.sum.Compare(b.sum), compareDocs(a.doc, b.doc),
		a.author.Compare(b.author), cmp.Compare(a.index, b.index))
}

func compareParts(a, b *recordPart) int { return cmp.Or(compareSeries(a, b), compareAges(a, b)) }

// applyRecord stores a part. The record of a release stays pending until its instance's document is stored.
func (s *State) applyRecord(st *stmt.Statement, read *Decoded) (bool, error) {
	b := read.record
	owner := ownerOf(st.Author, b.Owner)
	if err := cmp.Or(b.validate(st), s.checkRole(owner, st.Kind)); err != nil {
		return false, err
	}
	if o := s.owners[owner]; !b.Deleted && o != nil && o.dead[b.Instance] {
		return false, fmt.Errorf("%w: instance %s is deleted", ErrStale, b.Instance)
	}
	switch d := s.docs.get(b.Instance); {
	case b.Deleted:
	case d == nil:
		s.pending.add(waitDoc(b.Instance), st, true) // any member can name the instance
		return false, fmt.Errorf("%w: record of %s", ErrPending, b.Instance)
	case d.owner != owner || d.checkAuthor(st.Author) != nil:
		return false, fmt.Errorf("%w: %s signs no records of %s", stmt.ErrAuthority, st.Author, b.Instance)
	}
	p := &recordPart{rec: recOf(st), doc: b.Instance, deleted: b.Deleted, sum: b.Sum, index: b.Part, dropsFrom: b.DropsFrom, data: b.Data}
	old, _ := s.records.get(owner)
	at, isKnown := slices.BinarySearchFunc(old, p, compareParts)
	rest := old[at:]
	if isKnown {
		if !p.supersedes(old[at].rec) {
			return false, fmt.Errorf("%w: record %d of %s", ErrStale, st.Seq, b.Instance)
		}
		rest = rest[1:]
	}
	next := selectRecords(slices.Concat(old[:at], []*recordPart{p}, rest), s.roomForRecords(owner))
	if !slices.Contains(next, p) {
		return false, fmt.Errorf("%w: record %d of %s", ErrQuota, st.Seq, b.Instance)
	}
	s.setRecords(owner, next, p)
	return true, nil
}

// roomForRecords returns the most that an owner's records may cost. Under a budget they get only what all other
// statements leave, so that no record displaces another statement.
func (s *State) roomForRecords(owner stmt.Key) uint64 {
	if budget := s.members.budget[owner]; budget > 0 {
		return min(budget-min(budget, s.usage(owner)), maxRecordsCost)
	}
	return maxRecordsCost
}

// selectRecords returns the parts that a State keeps. Room goes to the latest deletions, then to the latest record of
// each series, then to the second latest, and so on.
func selectRecords(parts []*recordPart, room uint64) []*recordPart {
	var byAge [MaxRecords][]int
	keeps, used, age := make([]bool, len(parts)), uint64(0), 0
	keep := func(n int, limit uint64) {
		if keeps[n] = used+parts[n].cost() <= limit; keeps[n] {
			used += parts[n].cost()
		}
	}
	var newer *recordPart // the last part of the series that has an age
	lastOf := map[appspec.DocID]*recordPart{}
	for n, p := range parts {
		switch {
		case p.deleted:
			if lastOf[p.doc] = cmp.Or(lastOf[p.doc], p); p.isOfRecord(lastOf[p.doc]) {
				keep(n, room/4)
			}
			continue
		case n == 0 || compareSeries(p, parts[n-1]) != 0:
			age = 0
		case p.isOfRecord(newer):
		case newer.dropsFrom != 0 && p.seq >= newer.dropsFrom:
			continue
		default:
			age++
		}
		newer = p
		if age < MaxRecords {
			byAge[age] = append(byAge[age], n)
		}
	}
	for _, n := range slices.Concat(byAge[:]...) {
		keep(n, room)
	}
	kept := make([]*recordPart, 0, len(parts))
	for n, p := range parts {
		if keeps[n] {
			kept = append(kept, p)
		}
	}
	return kept
}

// setRecords replaces an owner's list by one that lacks some parts, and has at most one fresh part.
func (s *State) setRecords(owner stmt.Key, next []*recordPart, fresh *recordPart) {
	old, _ := s.records.get(owner)
	if fresh == nil && len(next) == len(old) {
		return
	}
	rest := next
	for _, p := range old {
		if len(rest) > 0 && rest[0] == fresh {
			rest = rest[1:]
		}
		if len(rest) > 0 && rest[0] == p {
			rest = rest[1:]
		} else {
			s.ids.drop(p.id)
		}
	}
	if len(next) == 0 {
		s.records.delete(owner)
	} else {
		s.records.set(owner, next)
	}
}

func (s *State) dropRecords(owner stmt.Key, matches func(*recordPart) bool) {
	if old, _ := s.records.get(owner); slices.ContainsFunc(old, matches) {
		s.setRecords(owner, slices.DeleteFunc(slices.Clone(old), matches), nil)
	}
}

// fitRecords drops the records for which an owner's budget no longer has room.
func (s *State) fitRecords(owner stmt.Key) {
	if old, _ := s.records.get(owner); len(old) > 0 {
		s.setRecords(owner, selectRecords(old, s.roomForRecords(owner)), nil)
	}
}

func (s *State) indexRecords(x *indexer) {
	for _, list := range s.records.all() { // any order: the index is sorted
		for _, p := range list {
			x.listStatement(p.rec, classSet, rankSecret, stmt.KindRecord, p.doc[:])
		}
	}
}
