package world

import (
	"cmp"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// IsKnownToLackData reports whether the guest of a claim has said that its disk has nothing worth keeping.
func IsKnownToLackData(c crdt.Claim) bool {
	return c.Written == codes.WrittenNothing || c.Written == codes.WrittenAtStartUp
}

// IsParked reports whether the VM of a claim stays off for lack of room.
func IsParked(c crdt.Claim) bool { return c.Copy != nil && c.Copy.Parked }

// IsRefused reports whether the VM of a claim is stopped by the will of its node's operator. It then
// needs only its disks.
func IsRefused(c crdt.Claim) bool {
	return c.Phase == crdt.ClaimStopped && c.Why().Code == codes.Refused
}

func (w World) hasClaim(s *appspec.Spec, node stmt.Key) bool {
	return slices.ContainsFunc(w.Claims[s.ID], func(c crdt.Claim) bool { return c.Node == node })
}

// IsStoppedByMinority reports whether the node of c stopped the replica because it sees too few
// voters. Such a claim does not hold the slot: a node that sees the majority takes over, as from a
// failed replica.
func IsStoppedByMinority(s *appspec.Spec, c crdt.Claim) bool {
	return CountsVoters(s) && s.Phase != appspec.PhaseStopped && c.Phase == crdt.ClaimStopped && !IsRefused(c)
}

// newestClaim returns an empty claim if the slot has none.
func newestClaim(claims []crdt.Claim, slot int) *crdt.Claim {
	newest := &crdt.Claim{}
	for i := range claims {
		if c := &claims[i]; c.Slot == slot && cmp.Or(cmp.Compare(c.Generation, newest.Generation), c.Node.Compare(newest.Node)) > 0 {
			newest = c
		}
	}
	return newest
}

// WhyUndoneElsewhere returns why one of the claims has undone the release of s, or "" if none has.
func WhyUndoneElsewhere(s *appspec.Spec, claims []crdt.Claim) (why string) {
	for i := range claims {
		why = max(why, claims[i].WhyUndone(s)) // the claims come in any order
	}
	return why
}

// MayUndo reports whether some slot of s has yet to become ready with a release that has a fallback.
func (w World) MayUndo(s *appspec.Spec) bool {
	claims := w.Claims[s.ID]
	isBetweenHolders := slices.ContainsFunc(w.Copies[s.ID], func(c crdt.Claim) bool {
		return c.Copy.Trial.Trial != 0 && c.Copy.Trial.Trial == s.Fallback.From && s.HasFallback() &&
			!slices.ContainsFunc(claims, func(o crdt.Claim) bool { return o.Slot == c.Slot })
	})
	return isBetweenHolders || slices.ContainsFunc(claims, func(c crdt.Claim) bool {
		return c.IsOnTrial(s) && !slices.ContainsFunc(claims, func(o crdt.Claim) bool { return o.Slot == c.Slot && o.Ready && !o.IsOnTrial(s) })
	})
}

// IsStranded reports whether the replica of c has yet to become ready with a release that it cannot undo.
func IsStranded(s *appspec.Spec, c *crdt.Claim) bool {
	return c.Release.Stranded != 0 && c.Release.Stranded == s.Fallback.From && s.HasFallback()
}

// ReplacesLostData reports whether a claim was made for such a restore, and the spec still names that restore.
func ReplacesLostData(s *appspec.Spec, c crdt.Claim) bool {
	floor := s.RestoreFloor(c.Slot)
	return floor > 0 && c.Generation >= floor
}

// IsOutdatedFailure reports whether c failed at an older spec. Such a failure no longer excludes
// its node.
func IsOutdatedFailure(s *appspec.Spec, c crdt.Claim) bool {
	return c.Phase == crdt.ClaimFailed && c.SpecGeneration < s.Generation
}

// The reasons why a claim may be out of date.
const (
	StaleRestarted = "its node has restarted, and has not started this replica again yet"
	StaleReturned  = "its node answers again, but has not reported yet whether this replica runs"
)

// WithoutStale returns claims with the stale ones reset to phase "claimed". A node that lost power still
// claims its replicas as running until it plans again. The argument is not modified.
func (w World) WithoutStale(claims []crdt.Claim) []crdt.Claim {
	if w.Stale == nil {
		return claims
	}
	out := slices.Clone(claims)
	for i := range out {
		c := &out[i]
		if !c.Ready && c.Phase != crdt.ClaimRunning && c.Phase != crdt.ClaimUnhealthy {
			continue
		}
		if why := w.Stale(*c); why != "" {
			c.Phase, c.Ready, c.StartedAt, c.ReadyAt = crdt.ClaimClaimed, false, 0, 0
			c.SetReason(codes.Why{Code: codes.Unconfirmed}, why)
		}
	}
	return out
}

// NeedsRoom reports whether a claim counts against its node's capacity.
func NeedsRoom(c crdt.Claim) bool { return c.Phase != crdt.ClaimFailed && !IsEndedTask(c) }

// IsEndedTask reports whether c is that of a task which no form uses any more.
func IsEndedTask(c crdt.Claim) bool {
	return c.Phase == crdt.ClaimStopped && c.Why().Code == codes.TaskAbandoned
}

// HasWrittenData reports whether the disk of a claim has files that are worth keeping.
func HasWrittenData(c crdt.Claim) bool { return c.Written == codes.WrittenData }

// HasStarted reports whether the VM of a claim exists, and may have written to its disks.
func HasStarted(c crdt.Claim) bool {
	return c.Phase == crdt.ClaimLaunching || c.Phase == crdt.ClaimRunning || c.Phase == crdt.ClaimUnhealthy || c.Phase == crdt.ClaimStopped
}
