package copyrules

import (
	"errors"
	"slices"
)

// Ack is the last position that a standby has stored durably.
type Ack struct {
	Member   Member   `json:"member"`
	Position Position `json:"position"`
}

// Rule is what the holder of an epoch must respect. The zero value confirms nothing.
type Rule struct {
	Epoch Epoch `json:"epoch"`
	// Chosen is the newest record that a quorum has accepted. During a takeover it is the record that
	// is taken over, which has an earlier epoch.
	Chosen Record `json:"chosen,omitzero"`
	// Pending are the later proposals, oldest first. A takeover may find any of them.
	Pending []Record `json:"pending,omitempty"`
}

// Holds reports whether a quorum has accepted the holder of this epoch.
func (r Rule) Holds() bool { return r.Epoch != 0 && r.Chosen.Epoch == r.Epoch }

// Newest returns the last proposal, or the chosen record.
func (r Rule) Newest() Record {
	if n := len(r.Pending); n > 0 {
		return r.Pending[n-1]
	}
	return r.Chosen
}

func (r Rule) records() []Record { return append([]Record{r.Chosen}, r.Pending...) }

// Confirms reports whether the holder may answer the flush at a position that is on its own disk.
// overdue is the last flush that the holder answered longer ago than Async allows a standby to lag,
// or else the position at which the holder began.
func (r Rule) Confirms(acks []Ack, flush, overdue Position) bool {
	confirms := func(record Record) bool {
		if len(record.Standbys) == 0 {
			return record.Mode != Strict
		}
		if record.Mode == Async {
			return r.oneHas(record.Standbys, acks, overdue)
		}
		return r.oneHas(record.Standbys, acks, flush)
	}
	return r.Holds() && confirms(r.Chosen) && !slices.ContainsFunc(r.Pending, func(p Record) bool { return !confirms(p) })
}

// Keeps reports whether every takeover would find a position that is on the holder's disk, in any mode.
func (r Rule) Keeps(acks []Ack, p Position) bool { return r.Confirms(acks, p, p) }

func (r Rule) oneHas(standbys []Member, acks []Ack, p Position) bool {
	return slices.ContainsFunc(acks, func(a Ack) bool {
		return a.Position.Epoch == r.Epoch && !a.Position.Before(p) && slices.Contains(standbys, a.Member)
	})
}

// NextVoters returns the Voters and Former of the proposal that comes closest to the wanted voters.
// All records that a takeover may find must have a list of voters in common, two by two. Otherwise
// two quorums could miss each other. A takeover's first record keeps the voters.
func (r Rule) NextVoters(wanted []Member) (voters, former []Member) {
	last := r.Newest()
	if !r.Holds() || len(wanted) == 0 {
		return last.Voters, last.Former
	}
	for _, former := range [][]Member{nil, last.Voters, last.Former} {
		if r.meetsAll(Record{Voters: wanted, Former: former}) {
			return wanted, former
		}
	}
	return last.Voters, last.Former
}

func (r Rule) meetsAll(next Record) bool {
	meets := func(o Record, list []Member) bool {
		return len(list) > 0 && (SameMembers(list, o.Voters) || SameMembers(list, o.Former))
	}
	return !slices.ContainsFunc(r.records(), func(o Record) bool { return !meets(o, next.Voters) && !meets(o, next.Former) })
}

// ErrUnchanged means that a proposal would repeat the newest record.
var ErrUnchanged = errors.New("the record would not change")

// Propose returns the rule with one more pending record, which has these standbys and moves towards
// these voters. The holder must obey that rule before it asks MaySend.
func (r Rule) Propose(self Member, mode Mode, standbys, wantedVoters []Member) (Rule, error) {
	last := r.Newest()
	next := Record{Origin: last.Origin, Epoch: r.Epoch, Mode: mode, Holder: self, Standbys: standbys, Forced: last.Forced}
	next.Voters, next.Former = r.NextVoters(wantedVoters)
	if last.Epoch == r.Epoch {
		next.Revision = last.Revision + 1
	}
	if err := next.Check(); err != nil {
		return r, err
	}
	if demandsTheSame(last, next) {
		return r, ErrUnchanged
	}
	r.Pending = slices.DeleteFunc(slices.Clone(r.Pending), func(p Record) bool { return demandsTheSame(p, next) })
	r.Pending = append(r.Pending, next)
	return r, nil
}

func demandsTheSame(a, b Record) bool {
	return a.Epoch == b.Epoch && a.Mode == b.Mode && SameMembers(a.Standbys, b.Standbys) && SameMembers(a.Voters, b.Voters) && SameMembers(a.Former, b.Former)
}

// MaySend reports whether voters may see the newest proposal: each of its standbys follows this epoch,
// and one has all that was confirmed or kept when the holder began to obey the proposal.
func (r Rule) MaySend(acks []Ack, confirmed Position) bool {
	standbys := r.Newest().Standbys
	for _, m := range standbys {
		if !r.oneHas([]Member{m}, acks, Position{}) {
			return false
		}
	}
	return len(r.Pending) > 0 && (len(standbys) == 0 || r.oneHas(standbys, acks, confirmed))
}

// Settle returns the rule after these members have accepted the newest proposal, and reports whether
// they are a quorum.
func (r Rule) Settle(accepted []Member) (Rule, bool) {
	if len(r.Pending) == 0 || !r.Newest().HasQuorum(accepted) {
		return r, false
	}
	return Rule{Epoch: r.Epoch, Chosen: r.Newest()}, true
}
