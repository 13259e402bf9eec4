package lease

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Vote is a voter's promise about one instance.
type Vote struct {
	Instance string
	Set      SetID
	Term     uint64
	Holder   stmt.Key // zero if the vote is free or was released
	Run      uint64   `cbor:",omitempty"` // the holder's Request.Run
	Nonce    uint64   // of the last request that was granted
	// Until is when another holder may get the vote. Before Wait, only a holder that already has a
	// lease gets it, because forgotten promises or those of earlier voters may still count.
	Until, Wait time.Duration
}

// Memory is a voter's durable state. The caller must write it to disk before it sends an answer
// that changed it.
type Memory struct {
	Boot  string        // the boot that the times refer to
	Fresh time.Duration // until then, forgotten promises may still count
	Votes []Vote        // by instance
}

// Voter grants leases. It is not safe for concurrent use.
type Voter struct {
	times Times
	boot  string
	fresh time.Duration
	votes map[string]*Vote
}

// NewVoter continues from m, which is nil if the memory is missing or unreadable. boot identifies
// the current boot. Times of another boot are meaningless, so after a reboot every promise starts
// over, and the voter waits before it votes on an unknown instance.
func NewVoter(t Times, boot string, now time.Duration, m *Memory) *Voter {
	v := &Voter{times: t, boot: boot, fresh: now + t.promiseTime(), votes: map[string]*Vote{}}
	if m == nil {
		return v
	}
	for _, kept := range m.Votes {
		if m.Boot != boot {
			kept.Until = now + t.promiseTime()
			if kept.Wait != 0 {
				kept.Wait = now + t.promiseTime()
			}
		}
		v.votes[kept.Instance] = &kept
	}
	if m.Boot == boot {
		v.fresh = m.Fresh
	}
	return v
}

// Memory returns the state to save.
func (v *Voter) Memory() Memory {
	m := Memory{Boot: v.boot, Fresh: v.fresh, Votes: make([]Vote, 0, len(v.votes))}
	for _, o := range v.votes {
		m.Votes = append(m.Votes, *o)
	}
	slices.SortFunc(m.Votes, func(a, b Vote) int { return strings.Compare(a.Instance, b.Instance) })
	return m
}

// See records that this node votes on an instance, with the set and term of its current spec. The
// wait for a new set starts at the first call. See reports whether the Memory changed.
func (v *Voter) See(now time.Duration, instance string, set SetID, term uint64) (changed bool) {
	o := v.votes[instance]
	switch {
	case o == nil:
		o = &Vote{Instance: instance, Set: set, Term: term, Wait: v.fresh}
		if term > 0 {
			// Voters of an earlier term may have granted a lease a moment ago.
			o.Wait = now + v.times.promiseTime()
		}
		v.votes[instance] = o
		return true
	case term < o.Term || set == o.Set:
		return false
	}
	*o = Vote{Instance: instance, Set: set, Term: term, Wait: now + v.times.promiseTime()}
	return true
}

// Forget drops an instance that was deleted. Its ID never comes back.
func (v *Voter) Forget(instance string) (changed bool) {
	_, had := v.votes[instance]
	delete(v.votes, instance)
	return had
}

// Instances returns the IDs of the instances that the voter remembers, sorted.
func (v *Voter) Instances() []string {
	return lists.OrEmpty(slices.Sorted(maps.Keys(v.votes)))
}

// Ask answers the request of a holder whose claim counts. known is the highest generation among the
// claims that count. If changed is true, the caller must save the Memory before it answers.
func (v *Voter) Ask(now time.Duration, r Request, known uint64) (a Answer, changed bool) {
	changed = v.See(now, r.Instance, r.Set, r.Term)
	o := v.votes[r.Instance]
	if r.Set != o.Set {
		return Answer{Reason: "the voters were replaced"}, changed
	}
	key, reason := o.Holder == r.Holder && !o.Holder.IsZero(), "another node may still hold the lease"
	mine := key && (o.Run == 0 || o.Run == r.Run)
	if key {
		reason = "another machine with this node's key may still hold the lease"
	}
	if r.Release {
		if !mine || o.Nonce != r.Nonce {
			return Answer{Reason: "nothing is held by that request"}, changed
		}
		o.Holder, o.Run, o.Until = stmt.Key{}, 0, now
		return Answer{Granted: true}, true
	}
	running := now < o.Until
	switch {
	case running && !mine:
		return Answer{Busy: true, Reason: reason}, changed
	case now < o.Wait && !r.Held:
		return Answer{Reason: "a lease that this voter does not know of may still count"}, changed
	case r.Generation < known && !(mine && running):
		return Answer{Later: true, Reason: "a later claim on the slot is known"}, changed
	}
	o.Holder, o.Run, o.Nonce, o.Until = r.Holder, r.Run, r.Nonce, now+v.times.promiseTime()
	return Answer{Granted: true}, true
}
