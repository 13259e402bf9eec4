package leasing

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/stmt"
)

// Request is the message in which a node asks a voter for a lease. The voter learns the sender
// from the connection, and the sender's claim from its own view.
type Request struct {
	Instance      string
	Set           lease.SetID
	Nonce         uint64
	Held, Release bool
	Run           uint64 // see lease.Request
}

func isLeaseVoter(s *appspec.Spec, node stmt.Key) bool {
	return s.Partition == appspec.PartitionFence && slices.Contains(s.Voters, node)
}

// CheckRequest checks a request against the view of the voter self. It returns the request to pass to
// that node's lease.Voter, and the highest generation of the claims that count. If refusal is not
// empty, the request must not be passed on.
func CheckRequest(v *crdt.View, self, from stmt.Key, q Request) (r lease.Request, known uint64, refusal string) {
	s, ok := v.Instance(q.Instance)
	if !ok || !v.OwnerAllowed(s.Owner) || !isLeaseVoter(&s, self) || q.Set != lease.SetOf(s.Term, s.Voters) {
		return r, 0, "it does not vote on this"
	}
	generation, claims := uint64(0), false
	for _, c := range v.Claims(q.Instance) {
		if c.Slot != 0 || c.Phase == crdt.ClaimFailed {
			continue
		}
		known = max(known, c.Generation)
		if c.Node == from {
			generation, claims = c.Generation, true
		}
	}
	if !q.Release && (!claims || !v.MayRun(&s, from)) {
		return r, 0, "it knows of no claim that counts"
	}
	return lease.Request{
		Instance: q.Instance, Set: q.Set, Term: s.Term, Holder: from, Generation: generation,
		Nonce: q.Nonce, Held: q.Held, Release: q.Release, Run: q.Run,
	}, known, ""
}

// UpdateVoter brings a voter up to date with the leased instances in v, so that a new voter's waiting
// period starts when its node first sees the instance. It reports whether the voter's state changed
// and must be saved.
func UpdateVoter(v *crdt.View, self stmt.Key, now time.Duration, voter *lease.Voter) (changed bool) {
	for _, s := range v.Instances() {
		if isLeaseVoter(&s, self) {
			changed = voter.See(now, s.ID, lease.SetOf(s.Term, s.Voters), s.Term) || changed
		}
	}
	for _, id := range voter.Instances() {
		if _, lives := v.Instance(id); !lives {
			changed = voter.Forget(id) || changed
		}
	}
	return changed
}
