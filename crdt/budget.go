package crdt

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// A budget limits the memory that one member's statements take on every node. The statements have a
// fixed order (see charge), and a State keeps each one that fits beside the kept ones before it.
// Anti-entropy brings back a statement that fits again, so all replicas end with the same set.
//
// Only a statement from anti-entropy or from the log may push out later ones. Any other is refused
// if the budget is full, because its author can still be told, and because the sender may know of a
// larger budget. Anti-entropy sends the member statements first.

// Budgets in bytes.
const (
	// DefaultBudget is the budget that a public invite gives unless the root chooses another.
	DefaultBudget = 256 << 10
	// MinBudget is the smallest budget with which a node can host replicas.
	MinBudget = 96 << 10
)

const (
	// A node sets these parts of its budget aside, and may publish one claim for each claimShare of the
	// rest. A claim with copies costs about claimShare, and one without about half of it.
	recordShare    = 32 << 10
	tombstoneShare = 16 << 10
	claimShare     = 6400
	// budgetTombstones replaces maxTombstones for a node with a budget.
	budgetTombstones = 4
	// smallGrowth is the most that a batch of statements may add once only the reserve is left, so that
	// an owner can still stop an instance or remove a device.
	smallGrowth = 2 << 10
)

// BudgetError means that statements do not fit in their member's budget. It matches ErrQuota.
type BudgetError struct {
	Member stmt.Key
	Needed uint64 // bytes, including the member's other statements
	Budget uint64
}

func (e *BudgetError) Error() string {
	return fmt.Sprintf("%v: %s needs %d bytes of state, and its budget is %d", ErrQuota, e.Member, e.Needed, e.Budget)
}

// Unwrap returns ErrQuota.
func (e *BudgetError) Unwrap() error { return ErrQuota }

// Budget returns the most memory, in bytes, that key's statements may take on a node. It is 0 for a
// member without a budget. A member with a budget is called a public member.
func (v *View) Budget(key stmt.Key) uint64 { return v.members.budget[key] }

// budgetOf returns the largest budget among the root's admissions of key, or without those among its
// invites. An admission without a budget beats all others, so the holder of a public ticket cannot
// impose a budget on a member that has none.
func (m *memberState) budgetOf(key stmt.Key) uint64 {
	var direct, invited []uint64
	for ak, a := range m.admitted[key] { // any order: the largest
		if ak.invite.IsZero() {
			direct = append(direct, a.budget)
		} else {
			invited = append(invited, a.budget)
		}
	}
	if len(direct) == 0 {
		direct = invited
	}
	if len(direct) == 0 || slices.Contains(direct, 0) {
		return 0
	}
	return slices.Max(direct)
}

// checkBudget returns the cost of st, which is 0 if its member has no budget. The error is a
// *BudgetError if st does not fit. now is as in Apply.
func (s *State) checkBudget(st *stmt.Statement, read *Decoded, now time.Time) (cost uint64, err error) {
	if len(s.members.budget) == 0 {
		return 0, nil
	}
	key := OwnerOf(st)
	budget := s.members.budget[key]
	if budget == 0 {
		return 0, nil
	}
	add, replaces, ok := s.chargeFor(st, read)
	if !ok || s.spent[key]+add.cost <= budget {
		return add.cost, nil
	}
	needed, before := s.fixedCost(key)+add.cost, s.fixedCost(key)
	for _, c := range s.chargesOf(key) {
		before += c.cost
		if order := c.compare(add); order != 0 && !replaces(c) && (order < 0 || !now.IsZero()) {
			needed += c.cost
		}
	}
	s.spent[key] = before
	if needed > budget {
		return 0, &BudgetError{Member: key, Needed: needed, Budget: budget}
	}
	return add.cost, nil
}

// spend records that the statement id of key has just been stored, and makes room for it.
func (s *State) spend(key stmt.Key, cost uint64, id stmt.ID) {
	if s.spent[key] += cost; s.spent[key] > s.members.budget[key] {
		s.enforceBudget(key, id)
	} else {
		s.fitRecords(key)
	}
}

// enforceBudget drops the statements of key that do not fit in its budget, if it has one. fresh is a
// stored statement that s.ids does not have yet, or zero.
func (s *State) enforceBudget(key stmt.Key, fresh stmt.ID) {
	budget := s.members.budget[key]
	if budget == 0 {
		delete(s.spent, key)
		return
	}
	if _, had := s.spent[key]; !had {
		for _, id := range slices.SortedFunc(maps.Keys(s.docsOf[key]), compareDocs) {
			s.cutToChain(s.docs.get(id))
		}
	}
	// The owner statements decide which documents are listed, and so their order: settle them first.
	for _, last := range []chargeClass{chargeOwner, chargeSealed} {
		used := s.fixedCost(key)
		for _, c := range s.chargesOf(key) {
			switch {
			case c.class > last || c.id != fresh && !s.ids.has(c.id): // dropped with its document
			case used+c.cost > budget:
				s.dropCharged(key, c)
			default:
				used += c.cost
			}
		}
		s.spent[key] = used
	}
	s.fitRecords(key)
}

// Usage returns how much of a budget the statements of key take, whether or not key has one.
func (s Local) Usage(key stmt.Key) uint64 { return s.usage(key) }

func (s *State) usage(key stmt.Key) uint64 {
	return s.fixedCost(key) + lists.Sum(s.chargesOf(key), func(c charge) uint64 { return c.cost })
}

// CheckRoom returns a *BudgetError unless all of sts fit in their members' budgets together. It keeps
// an eighth of each budget in reserve for what other nodes accept at the same moment. sts must be
// verified and in dependency order.
func (s Local) CheckRoom(sts []*stmt.Statement) error {
	checked := map[stmt.Key]bool{}
	for _, first := range sts {
		key := OwnerOf(first)
		budget := s.members.budget[key]
		if budget == 0 || checked[key] {
			continue
		}
		checked[key] = true
		trial := NewState(s.network, stmt.Key{}, NewModel())
		for _, c := range s.chargesOf(key) {
			if st, err := stmt.Peek(c.raw, s.network); err == nil {
				_, _ = trial.applyTrusted(st, time.Time{}) // s has accepted it
			}
		}
		for _, st := range sts {
			if OwnerOf(st) == key {
				_, _ = trial.applyTrusted(st, time.Time{}) // the caller learns of other errors when it applies st
			}
		}
		before, after := s.usage(key), trial.usage(key)-memberCost+s.fixedCost(key)
		if after > before+smallGrowth {
			after += budget / 8
		}
		if after > budget {
			return &BudgetError{Member: key, Needed: after, Budget: budget}
		}
	}
	return nil
}

// ClaimsWithin returns how many claims, not counting tombstones, a node with this budget may publish.
func ClaimsWithin(budget uint64) int {
	const aside = memberCost + recordShare + tombstoneShare
	return int(min((max(budget, aside)-aside)/claimShare, MaxClaimsPerNode))
}

// claimRoom returns how many more claims a node may publish. A node stops there, so that its claims
// have room to grow.
func (s *State) claimRoom(node stmt.Key) int {
	budget := s.members.budget[node]
	if budget == 0 {
		return math.MaxInt
	}
	return ClaimsWithin(budget) - lists.Count(s.byNode.get(node), func(c *claimReg) bool { return !c.isTombstone() })
}

func (s *State) tombstoneLimit(node stmt.Key) int {
	if s.members.budget[node] > 0 {
		return budgetTombstones
	}
	return maxTombstones
}

// fullPage is the number of instances from which a frugal Author leaves an owner statement alone.
const fullPage = 256

// mergedPage returns the body of an owner statement that lists doc, and subsumes all statements about
// instances that are not full. o may be nil. dead has all deleted instances.
func (o *ownerState) mergedPage(doc appspec.DocID, dead map[appspec.DocID]bool) ownerBody {
	all := map[appspec.DocID]bool{doc: dead[doc]}
	if o != nil {
		for _, st := range o.stmts { // any order: a set
			if listed := slices.Concat(st.body.Live, st.body.Dead); len(listed) < fullPage && st.round == 0 {
				for _, d := range listed {
					all[d] = dead[d]
				}
			}
		}
	}
	return bodyOfPage(all)
}
