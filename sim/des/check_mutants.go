package des

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/live"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// Mutant names a deliberate bug that some invariant must notice. A check that no mutant fails
// proves nothing.
type Mutant string

// The mutants.
const (
	// NoMargin gives leases no safety margin for clock drift.
	NoMargin Mutant = "no-margin"
	// VotesForgotten makes a voter lose its votes in a restart, without noticing.
	VotesForgotten Mutant = "votes-forgotten"
	// TakeoverAtOnce makes a voter grant a lease before the previous one has ended.
	TakeoverAtOnce Mutant = "takeover-at-once"
	// KeyAlone makes a voter grant a lease to any host with the holder's key.
	KeyAlone Mutant = "key-alone"
	// NoKeeper leaves a VM running when its lease ends.
	NoKeeper Mutant = "no-keeper"
	// NoVoters keeps replicas running on a node that sees too few voters.
	NoVoters Mutant = "no-voters"
	// SurplusStays leaves unwanted VMs running.
	SurplusStays Mutant = "surplus-stays"
	// NoResync lets a node plan on its old state after a sleep.
	NoResync Mutant = "no-resync"
	// SignaturesUnchecked accepts forged statements.
	SignaturesUnchecked Mutant = "signatures-unchecked"
	// WakesAtOnce makes every plan ask to be repeated at once.
	WakesAtOnce Mutant = "wakes-at-once"
	// OverPromises makes a node offer four times its memory.
	OverPromises Mutant = "over-promises"
	// TwoReplicas makes a node claim a second replica of an instance.
	TwoReplicas Mutant = "two-replicas"
	// NeverYields makes a node keep every slot that it ever held.
	NeverYields Mutant = "never-yields"
	// TakesNothing keeps a node from claiming new slots.
	TakesNothing Mutant = "takes-nothing"
	// DrainsAtOnce makes a draining node stop its VMs before their replacements run.
	DrainsAtOnce Mutant = "drains-at-once"
	// NoPatience removes the takeover delay.
	NoPatience Mutant = "no-patience"
	// NoBudget makes a node forget its recent takeovers.
	NoBudget Mutant = "no-budget"
	// RefusesClaims refuses some honest claims.
	RefusesClaims Mutant = "refuses-claims"
	// StaleViews makes some nodes plan on an old view.
	StaleViews Mutant = "stale-views"
	// AckBeforeSync acknowledges an owner's statements before they are on disk.
	AckBeforeSync Mutant = "ack-before-sync"
	// SlowDetector confirms deaths late.
	SlowDetector Mutant = "slow-detector"
	// HastyDetector confirms a death after one missed answer.
	HastyDetector Mutant = "hasty-detector"
	// LossyFork drops a statement when a shared state is copied.
	LossyFork Mutant = "lossy-fork"
	// RunsWithoutPack counts a pack as complete when its fetch starts.
	RunsWithoutPack Mutant = "runs-without-pack"
	// ForgetsParts restarts a fetch from the beginning when it loses a source.
	ForgetsParts Mutant = "forgets-parts"
	// NeverReunites keeps nodes from dialling after a partition has healed.
	NeverReunites Mutant = "never-reunites"
	// RefusesUnknown makes an older daemon drop statements with unknown fields.
	RefusesUnknown Mutant = "refuses-unknown"
	// StripsUnknown makes an owner's older tool drop unknown fields when it changes an instance.
	StripsUnknown Mutant = "strips-unknown"
	// AsksNobody turns anti-entropy off once a node has synchronised.
	AsksNobody Mutant = "asks-nobody"
	// HearsLate delays every gossip message by 100 ms.
	HearsLate Mutant = "hears-late"
	// TellsTwice makes a node publish each statement twice, and all nodes forward both.
	TellsTwice Mutant = "tells-twice"
	// ConfirmsAlone makes a holder confirm a write without waiting for a standby.
	ConfirmsAlone Mutant = "confirms-alone"
	// StartsEmpty makes a standby begin new data instead of taking over.
	StartsEmpty Mutant = "starts-empty"
	// OwnDice carries random state from one run to the next.
	OwnDice Mutant = "own-dice"
	// IntoThePast schedules an event before the current time.
	IntoThePast Mutant = "into-the-past"
)

var ownDiceDraws atomic.Uint64

// mutatePlan applies the mutant to a plan, if it is one that affects plans.
func (n *node) mutatePlan(in plan.Input, out plan.Output) plan.Output {
	held := n.currentView().view.ClaimsBy(n.key)
	has := func(list []crdt.Claim, c crdt.Claim) bool {
		return slices.ContainsFunc(list, func(o crdt.Claim) bool { return o.Instance == c.Instance && o.Slot == c.Slot })
	}
	switch n.sim.cfg.Mutant {
	case WakesAtOnce:
		out.Wake = in.Now
	case TwoReplicas:
		for _, c := range out.Claims {
			if c.Slot == 0 {
				c.Slot, c.Generation = 1, c.Generation+1
				out.Claims = append(out.Claims, c)
				break
			}
		}
	case NeverYields:
		for _, c := range held {
			if _, wanted := n.currentView().view.Instance(c.Instance); wanted && !has(out.Claims, c) {
				out.Claims = append(out.Claims, c)
			}
		}
	case TakesNothing:
		out.Claims = slices.DeleteFunc(out.Claims, func(c crdt.Claim) bool { return !has(held, c) })
	case DrainsAtOnce:
		for i := range out.VMs {
			out.VMs[i].Run = out.VMs[i].Run && !n.isDraining
		}
	case NoBudget:
		out.Timers.Repairs = nil
	}
	return out
}

func (s *Sim) liveConfig() live.Config {
	c := s.cfg.Live
	switch s.cfg.Mutant {
	case SlowDetector:
		c.DeadRounds = 12
	case HastyDetector:
		c.DeadRounds, c.DoubtFactor, c.Timeout, c.Indirect = 1, 1, 100*time.Millisecond, 90*time.Millisecond
	}
	return c
}

// takeoverDelay returns plan.Input.TakeoverDelay; 0 means production's default.
func (s *Sim) takeoverDelay() time.Duration {
	if s.cfg.Mutant == NoPatience {
		return time.Nanosecond
	}
	return s.cfg.TakeoverDelay
}

var errMutant = errors.New("refused by a mutant")

func (s *Sim) mutateMerge(b batch, out mergeResult) mergeResult {
	if s.cfg.Mutant != RefusesClaims {
		return out
	}
	out.errs = slices.Clone(out.errs)
	for i, v := range b.vs {
		if v.Statement().Kind == stmt.KindClaim && v.Statement().ID[0]%16 == 0 {
			out.errs[i] = errMutant
		}
	}
	return out
}
