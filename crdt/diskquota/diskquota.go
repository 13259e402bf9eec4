// Package diskquota divides an owner's quota of disk between replicas and their standbys. Nodes decide with it, and
// form predicts their decisions.
//
// Disks never shrink, so a replica can have more than its spec asks for. Only its host knows that size, and a host
// may lie. So the size can prevent growth and cost a second standby, but it never costs another replica its last standby.
package diskquota

import (
	"cmp"
	"slices"
)

// Replica is one slot of an instance. Sizes are in bytes, for its disk and its volumes together.
type Replica struct {
	Asks  uint64 // by its spec
	Has   uint64 // as its host reports; 0: unknown
	IsNew bool   // no node has it yet
	// Standbys is the number that it has, and WantedStandbys the number that its spec asks for.
	Standbys, WantedStandbys int
}

// Size returns the size of the replica once its host has followed the spec.
func (r Replica) Size() uint64 { return max(r.Asks, r.Has) }

// Unchanged returns the replica as it stays if the change of its spec is refused.
func (r Replica) Unchanged() Replica {
	if r.Asks = min(r.Asks, r.Has); r.Has == 0 {
		r.WantedStandbys = min(r.WantedStandbys, r.Standbys)
	}
	return r
}

func (r Replica) presentSize() uint64 {
	if r.IsNew {
		return 0
	}
	return cmp.Or(r.Has, r.Asks)
}

// keptCopies counts the holder's copy and the last standby's. Further standbys give way to other replicas.
func (r Replica) keptCopies() uint64 { return 1 + uint64(min(r.Standbys, r.WantedStandbys, 1)) }

// Account has the bytes that give way to no other replica.
type Account struct {
	Limit    uint64
	Replicas uint64 // on their hosts
	Standbys uint64 // the last standby of each replica that has any
}

// Add counts a replica at its present size.
func (a *Account) Add(r Replica) { a.take(r, r.presentSize()) }

// Most returns the largest size that a replica may have. The account must include the replica.
func (a *Account) Most(r Replica) uint64 {
	return r.presentSize() + (a.Limit-min(a.Limit, a.Replicas+a.Standbys))/r.keptCopies()
}

// Grant lets an added replica start or grow as its spec asks, and reports whether there was room.
func (a *Account) Grant(r Replica) bool {
	if r.Size() > a.Most(r) {
		return false
	}
	a.take(r, r.Size()-r.presentSize())
	return true
}

func (a *Account) take(r Replica, bytes uint64) {
	a.Replicas += bytes
	a.Standbys += bytes * (r.keptCopies() - 1)
}

// ShareStandbys returns how many standbys each replica may have. Every replica gets its first standby before any
// gets a second. Replicas that have more standbys come first, and the given order breaks ties.
func ShareStandbys(limit uint64, replicas []Replica) []int {
	left, leftBySpecs := limit, limit
	order, allowed := make([]int, len(replicas)), make([]int, len(replicas))
	rounds := 0
	for i, r := range replicas {
		left, leftBySpecs = left-min(left, r.Size()), leftBySpecs-min(leftBySpecs, r.Asks)
		order[i], rounds = i, max(rounds, r.WantedStandbys)
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(replicas[b].Standbys, replicas[a].Standbys) })
	for round := range rounds {
		for _, i := range order {
			r := replicas[i]
			keepsLast := round == 0 && r.Standbys > 0 && 2*r.Size()-r.Asks <= leftBySpecs // only its own host is believed
			if round < r.WantedStandbys && (keepsLast || r.Size() <= left) {
				left, leftBySpecs = left-min(left, r.Size()), leftBySpecs-min(leftBySpecs, r.Asks)
				allowed[i]++
			}
		}
	}
	return allowed
}
