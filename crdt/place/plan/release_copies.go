package plan

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

// Standbys copy only the disk in use. Once a release has set the previous disk aside, only its holder
// can undo that release. So the holder keeps its replica until the trial ends, and a node that takes
// over earlier stays with the new release: the previous one would start on an empty disk.

// previousDisk returns the disk of the fallback of s, or "" if the release has no other disk to return to.
func previousDisk(s *appspec.Spec) string {
	previous, ok := s.Previous()
	if !ok || appspec.Incarnation(&previous, previous.Pack) == appspec.Incarnation(s, s.Pack) {
		return ""
	}
	return appspec.Incarnation(&previous, previous.Pack)
}

// noteDiskInUse sets Release.HasPrevious in the holder's planned claim. wanted are its planned VMs.
func (p *copyPlanner) noteDiskInUse(s *appspec.Spec, c *crdt.Claim, wanted []VM) {
	disk, r := previousDisk(s), &c.Release
	vm := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	isInUse := r.HasPrevious || vm.Incarnation == disk && (r.Undone == "" || vm.StartedAt != 0)
	r.HasPrevious = disk != "" && c.IsOnTrial(s) && isInUse && (len(wanted) == 0 || wanted[0].Incarnation == disk)
}

// awaitsTrial reports whether a move of the holder's replica would leave behind a disk that its trial
// may need. The trial of a stopped replica has no end, and neither has the return to a VM that fails.
func (p *copyPlanner) awaitsTrial(s *appspec.Spec, c crdt.Claim) bool {
	cannotReturn := c.WhyUndone(s) != "" && p.VMs[appspec.VMID(c.Instance, c.Slot)].Phase == VMFailed
	return previousDisk(s) != "" && c.IsOnTrial(s) && !c.Release.HasPrevious && s.Phase != appspec.PhaseStopped && !cannotReturn
}

// lastTrial returns the crdt.Copy.Trial of a standby.
func (p *copyPlanner) lastTrial() crdt.ReleaseState {
	was := p.before.Trial
	if last := p.lastHolder(); last != nil {
		was = last.Release
	}
	if !p.status.HasCopy || !p.spec.HasFallback() || max(was.Trial, was.Stranded) != p.spec.Fallback.From {
		return crdt.ReleaseState{}
	}
	return crdt.ReleaseState{
		Trial: was.Trial, Undone: was.Undone, Conflict: was.Conflict, HasPrevious: was.HasPrevious, Stranded: was.Stranded, DiskOn: was.DiskOn,
	}
}

// lastHolder returns the claim of the last other holder, or nil if it is gone. A dead node may still have an earlier one.
func (p *copyPlanner) lastHolder() *crdt.Claim {
	if last := lastOtherClaim(p.claims, crdt.Claim{Node: p.Self, Slot: p.Slot.Slot}); last != nil && last.Generation >= p.before.Generation {
		return last
	}
	return nil
}

// inheritRelease returns the release's state in the first claim c of a copied replica's new holder.
// holder is the former one, which may have given up its claim.
func (p *copyPlanner) inheritRelease(c crdt.Claim, holder stmt.Key) (r crdt.ReleaseState) {
	s, claims := p.spec, p.claims
	if was := p.lastTrial(); p.lastHolder() == nil && was != (crdt.ReleaseState{}) {
		claims = []crdt.Claim{{Node: holder, Slot: c.Slot, SpecGeneration: s.Generation, Release: was}}
	}
	last := lastOtherClaim(claims, c)
	if last == nil {
		last = &crdt.Claim{Node: holder}
	}
	was := last.Release
	switch {
	case previousDisk(s) == "" && s.HasFallback() && was.Trial == s.Fallback.From:
		r.Trial, r.Undone, r.Conflict = was.Trial, was.Undone, was.Conflict
	case previousDisk(s) == "":
	case world.IsStranded(s, last):
		r.Stranded, r.DiskOn = was.Stranded, was.DiskOn
	case !inheritsTrial(s, claims, c):
	case was.HasPrevious && was.Trial == s.Fallback.From:
		r.Trial, r.Undone, r.Conflict, r.HasPrevious = was.Trial, was.Undone, was.Conflict, true
	case last.Phase != "" && was.Trial == 0 && was.Stranded == 0: // it has not heard of the release
		r.Trial, r.HasPrevious = s.Fallback.From, true
	default:
		r.Stranded, r.DiskOn = s.Fallback.From, last.Node
	}
	return r
}
