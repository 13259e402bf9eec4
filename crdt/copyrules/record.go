package copyrules

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// MaxMembers limits each list of a record.
const MaxMembers = 5

// Epoch is the time of one holder. From its highest bits down, it consists of an era, a counter, and
// a part of the holder's ID. Only an Override begins an era. A quorum promises each epoch only
// once; the ID keeps epochs apart where an Override has waived the quorum.
type Epoch uint64

const (
	eraShift     = 48
	counterShift = 16
)

// Era returns the number of the last Override before e, or 0.
func (e Epoch) Era() uint16 { return uint16(e >> eraShift) }

// Next returns the epoch after e for a takeover by self.
func (e Epoch) Next(self Member) Epoch {
	return (e>>counterShift+1)<<counterShift | Epoch(uint16(self.ID))
}

// Number returns the counter, for people.
func (e Epoch) Number() uint32 { return uint32(e >> counterShift) }

// Position is a moment in the history of the data: after write number Seq of an epoch.
type Position struct {
	Epoch Epoch  `json:"epoch"`
	Seq   uint64 `json:"seq"`
}

// Compare orders positions by epoch, then by write.
func (p Position) Compare(o Position) int {
	return cmp.Or(cmp.Compare(p.Epoch, o.Epoch), cmp.Compare(p.Seq, o.Seq))
}

// Before reports whether p is earlier than o.
func (p Position) Before(o Position) bool { return p.Compare(o) < 0 }

// Member is a node's part in one replica's data: its votes, and its copy if it has one.
type Member struct {
	Node stmt.Key `json:"node"`
	ID   uint64   `json:"id"`
}

// Mode says what a flush waits for.
type Mode string

// The modes.
const (
	Sync   Mode = "sync"   // a standby has the flush, if the record has standbys
	Strict Mode = "strict" // a standby has the flush; without standbys it waits
	Async  Mode = "async"  // a standby has the flushes that are overdue; see Rule.Confirms
)

// Record says who has the data. Its slices are never modified.
type Record struct {
	// Origin is random, and is the same in all records of the same data.
	Origin   uint64   `json:"origin"`
	Epoch    Epoch    `json:"epoch"`
	Revision uint64   `json:"revision"`
	Mode     Mode     `json:"mode"`
	Holder   Member   `json:"holder"`
	Standbys []Member `json:"standbys,omitempty"`
	Voters   []Member `json:"voters"`
	// Former are the previous voters while the voters change, and empty otherwise.
	Former []Member `json:"former,omitempty"`
	// Forced is the epoch of the last takeover by an Override that led to this record, or 0.
	Forced Epoch `json:"forced,omitempty"`
}

// FirstRecord returns the record of data that only self has, or that does not exist yet.
func FirstRecord(origin uint64, self Member, mode Mode) Record {
	return Record{Origin: origin, Epoch: Epoch(0).Next(self), Mode: mode, Holder: self, Voters: []Member{self}}
}

// IsZero reports whether r is no record.
func (r Record) IsZero() bool { return r.Epoch == 0 }

// IsNewer reports whether r was proposed after o.
func (r Record) IsNewer(o Record) bool {
	return cmp.Or(cmp.Compare(r.Epoch, o.Epoch), cmp.Compare(r.Revision, o.Revision)) > 0
}

// HasQuorum reports whether votes include a majority of the voters, and of the former voters.
func (r Record) HasQuorum(votes []Member) bool {
	return isMajority(votes, r.Voters) && (len(r.Former) == 0 || isMajority(votes, r.Former))
}

func isMajority(votes, voters []Member) bool {
	n := lists.Count(voters, func(v Member) bool { return slices.Contains(votes, v) })
	return 2*n > len(voters)
}

// Copies returns the holder and the standbys.
func (r Record) Copies() []Member { return append([]Member{r.Holder}, r.Standbys...) }

// Members returns everybody that r names, each once.
func (r Record) Members() []Member {
	return lists.Unique(slices.Concat(r.Copies(), r.Voters, r.Former))
}

// Check returns an error for a record that no holder would propose.
func (r Record) Check() error {
	switch {
	case r.IsZero() || r.Origin == 0:
		return errors.New("a record needs an epoch and an origin")
	case r.Mode != Sync && r.Mode != Strict && r.Mode != Async:
		return fmt.Errorf("a record has the unknown mode %.20q", r.Mode)
	case len(r.Voters) == 0:
		return errors.New("a record needs a voter")
	}
	for _, list := range [][]Member{r.Copies(), r.Voters, r.Former} {
		if len(list) > MaxMembers {
			return fmt.Errorf("a record lists %d members; the limit is %d", len(list), MaxMembers)
		}
		for i, m := range list {
			if m.Node.IsZero() || slices.ContainsFunc(list[:i], func(o Member) bool { return o.Node == m.Node }) {
				return errors.New("a record lists a node twice, or a member without a node")
			}
		}
	}
	return nil
}

// SameMembers reports whether two lists without repetitions have the same members.
func SameMembers(a, b []Member) bool {
	return len(a) == len(b) && !slices.ContainsFunc(a, func(m Member) bool { return !slices.Contains(b, m) })
}
