package plan

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/internal/codes"
)

// A release with a fallback is on trial in each replica until it has been ready there once. If it
// fails first, the replica runs the fallback until the owner changes the spec. The claim records
// both states. So they outlast a restart of formd, and pass to a node that takes the replica over.

// crashLoopRestarts is the number of restarts after which an app that was never ready has failed.
// The guest's back-off spreads them over 15 seconds.
const crashLoopRestarts = 4

// Attempt is a VM's attempt to become ready with one release.
type Attempt struct {
	VM      string // its ID
	Release uint64 // appspec.Spec.ReleaseID
}

// planVM plans the VM of a claim that this node keeps, and updates the claim with the VM's state.
// It returns false, and so gives up the slot, if there is no VM and no room for one.
func (p *planner) planVM(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim) bool {
	trial := p.judgeTrial(s, claims, c)
	c.Release.Stranded, c.Release.DiskOn = trial.Stranded, trial.DiskOn
	if c.Release.Trial != trial.Trial {
		c.Release.HasPrevious = false
	}
	wasUndone := c.Release.Undone != ""
	if trial.Undone == "" {
		c.Release.Restart = 0
	}
	c.Release.Trial, c.Release.Undone, c.Release.Conflict = trial.Trial, trial.Undone, trial.Conflict
	if trial.Trial != 0 {
		p.keep[s.Fallback.Pack] = true
	}
	if c.Release.Undone == "" || s.Phase == appspec.PhaseStopped {
		return p.planRelease(s, claims, c)
	}
	previous, _ := s.Previous()
	if vm := p.VMs[appspec.VMID(c.Instance, c.Slot)]; !wasUndone || !vm.Ready || vm.runs(&previous) {
		c.Release.Restart = previous.Restart
	}
	p.keep[s.Pack] = true
	firstVM := len(p.out.VMs)
	if !p.planRelease(&previous, claims, c) {
		return false
	}
	for i := firstVM; i < len(p.out.VMs); i++ {
		p.out.VMs[i].Previous = !p.out.VMs[i].Keep
	}
	switch o := &p.out.Claims[len(p.out.Claims)-1]; {
	case o.Phase == crdt.ClaimFailed:
		o.SpecGeneration = s.Generation // or the failure would count as outdated
	case o.Ready && o.Reason == "":
		setReason(o, codes.Undone, reasonUndone)
	}
	return true
}

// judgeTrial returns the state of the trial of s in the replica of c.
func (p *planner) judgeTrial(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim) (r crdt.ReleaseState) {
	if !s.HasFallback() {
		return r
	}
	vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	// A host lists the VM of a new claim before it has chosen a disk. That VM has run no earlier release, so it
	// begins no trial.
	exists = exists && (vm.Incarnation != "" || c.SpecGeneration < s.Fallback.From)
	switch {
	case world.IsStranded(s, &c) && vm.runs(s) && vm.ReadyAt != 0:
		return r
	case world.IsStranded(s, &c):
		return crdt.ReleaseState{Stranded: c.Release.Stranded, DiskOn: c.Release.DiskOn}
	case c.Release.Trial == s.Fallback.From:
		r.Trial, r.Undone, r.Conflict = c.Release.Trial, c.Release.Undone, c.Release.Conflict
	case exists && !vm.runs(s), !exists && inheritsTrial(s, claims, c):
		r.Trial = s.Fallback.From
	default:
		return r
	}
	tried := vm
	if vm.Next != nil && !vm.runs(s) {
		tried = *vm.Next
	}
	switch {
	case r.Undone != "":
	case !tried.runs(s): // do not try what has failed elsewhere
		r.Undone = world.WhyUndoneElsewhere(s, claims)
		r.Conflict = slices.ContainsFunc(claims, func(o crdt.Claim) bool { return o.Release.Conflict && o.WhyUndone(s) != "" })
	case vm.runs(s) && vm.ReadyAt != 0:
		return crdt.ReleaseState{}
	case tried.ReadyAt == 0 && !tried.Serves && s.Phase != appspec.PhaseStopped:
		r.Undone = p.failureOf(s, c, tried, s.Fallback.Within())
		r.Conflict = r.Undone != "" && tried.Why.Code == codes.Conflict
	}
	if r.Undone != "" && !p.mayRunPrevious(s) {
		return crdt.ReleaseState{}
	}
	return r
}

// runs reports whether the VM was started for the release of s.
func (vm VMStatus) runs(s *appspec.Spec) bool {
	return vm.Incarnation == appspec.Incarnation(s, s.Pack) && vm.Restart == s.RestartToken()
}

func (vm VMStatus) isInCrashLoop() bool {
	return vm.ReadyAt == 0 && !vm.Ready && vm.Restarts >= crashLoopRestarts
}

// inheritsTrial reports whether a new replica has the release on trial: it replaces one that had,
// or the release is undone and ready nowhere.
func inheritsTrial(s *appspec.Spec, claims []crdt.Claim, c crdt.Claim) bool {
	if last := lastOtherClaim(claims, c); last != nil {
		return last.IsOnTrial(s)
	}
	return world.WhyUndoneElsewhere(s, claims) != "" && !slices.ContainsFunc(claims, func(o crdt.Claim) bool { return o.Ready && !o.IsOnTrial(s) })
}

// lastOtherClaim returns the latest claim of another node on the slot of c, or nil.
func lastOtherClaim(claims []crdt.Claim, c crdt.Claim) (last *crdt.Claim) {
	for i := range claims {
		o := &claims[i]
		isOther := o.Slot == c.Slot && o.Node != c.Node
		if isOther && (last == nil || cmp.Or(cmp.Compare(o.Generation, last.Generation), o.Node.Compare(last.Node)) > 0) {
			last = o
		}
	}
	return last
}

// failureOf returns why a VM that was never ready has failed for good, or "" while it may succeed.
func (p *planner) failureOf(s *appspec.Spec, c crdt.Claim, vm VMStatus, within time.Duration) string {
	switch {
	case vm.Phase == VMFailed:
		return cmp.Or(vm.Reason, "its VM failed")
	case vm.isInCrashLoop():
		return cmp.Or(vm.Reason, "its app keeps ending")
	case vm.Phase == VMStopped, vm.isLockedOut():
		return ""
	}
	end := firstSeen(p.Timers.Attempts, p.out.Timers.Attempts, Attempt{appspec.VMID(c.Instance, c.Slot), s.ReleaseID()}, p.Now) + within
	if !p.isDue(end) {
		return ""
	}
	return fmt.Sprintf("not ready after %s%s", FormatDuration(within), wording.WithSeparator(": ", vm.Reason))
}

// mayRunPrevious reports whether the fallback of s keeps the size limits and its owner's quota. The
// owner could otherwise get any size by signing it as a fallback.
func (p *planner) mayRunPrevious(s *appspec.Spec) bool {
	previous, _ := s.Previous()
	need := place.Need(*s)
	return place.OutOfBounds(previous) == "" && (need.Max(place.Need(previous)) == need || p.World.FitsQuota(&previous))
}
