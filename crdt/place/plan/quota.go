package plan

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/diskquota"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/stmt"
)

const reasonOverQuota = "over its owner's quota: "

// The order in which slots count against their owner's quota.
const (
	shareRuns    = iota // claimed at the current spec
	shareChanges        // claimed at an older spec, or with a smaller disk
	shareNew            // not claimed
)

type slotID struct {
	instance string
	slot     int
}

type quotaShare struct {
	spec  *appspec.Spec
	slot  int
	class int
}

func (sh quotaShare) key() slotID { return slotID{sh.spec.ID, sh.slot} }

type quotaExcess struct {
	why string
	// change is true if only the owner's last change exceeds the quota. The replica then keeps its
	// old size, and counts as all that is left of the quota.
	change bool
}

func (e quotaExcess) stops() bool { return e.why != "" && !e.change }

func (w World) quotaOf(owner stmt.Key) (q stmt.Quota, bounded bool) {
	if w.Quota == nil {
		return q, false
	}
	return w.Quota(owner)
}

// overQuota returns the slots of an owner that may not run, and why. It returns nil if the owner
// has no quota. Claimed slots count first, so a new instance, another replica or a larger size
// never stops a running replica. Ties go to the lower instance ID, then to the lower slot. Liveness
// is ignored, so equal views give equal results.
func (w World) overQuota(owner stmt.Key) map[slotID]quotaExcess {
	over, _ := w.judgeQuota(owner)
	return over
}

// judgeQuota is overQuota, and also returns the account of an owner with a quota of disk.
func (w World) judgeQuota(owner stmt.Key) (over map[slotID]quotaExcess, disks diskquota.Account) {
	quota, bounded := w.quotaOf(owner)
	if !bounded {
		return nil, disks
	}
	over = map[slotID]quotaExcess{}
	var sum stmt.Quota
	begun, shares := map[string]bool{}, w.quotaShares(owner)
	for _, sh := range shares {
		next, need := sum, place.Need(*sh.spec)
		if !begun[sh.spec.ID] {
			next.Instances++
		}
		next.Replicas++
		next.CPUs, next.Memory, next.Disk = next.CPUs+need.CPUs, next.Memory+need.Memory, next.Disk+need.Disk
		if bound := exceededLimit(next, quota); bound != "" {
			few := stmt.Quota{Instances: next.Instances, Replicas: next.Replicas}
			change := sh.class == shareChanges && exceededLimit(few, quota) == ""
			over[sh.key()] = quotaExcess{reasonOverQuota + bound + " allowed", change}
			if !change {
				continue
			}
			next = clampToQuota(next, quota)
		}
		sum, begun[sh.spec.ID] = next, true
	}
	if quota.Disk > 0 {
		disks = w.refuseDisks(quota.Disk, shares, over)
	}
	return over, disks
}

// quotaShares lists the slots that count against an owner's quota, in the order in which they
// count.
func (w World) quotaShares(owner stmt.Key) []quotaShare {
	var out []quotaShare
	for i := range w.Instances {
		if w.Instances[i].Owner != owner {
			continue
		}
		s := activeSpec(&w.Instances[i])
		class := map[int]int{}
		for _, c := range w.Claims[s.ID] {
			if c.Phase == crdt.ClaimDraining {
				continue
			}
			now := shareRuns
			if c.SpecGeneration < s.Generation || c.Disk != 0 && c.Disk < place.Need(*s).Disk {
				now = shareChanges
			}
			if before, seen := class[c.Slot]; !seen || now < before {
				class[c.Slot] = now
			}
		}
		for slot := range s.Replicas {
			now, claimed := class[slot]
			if claimed && newestClaim(w.Claims[s.ID], slot).WhyUndone(s) != "" && smallerFallback(s) != nil {
				out = append(out, quotaShare{smallerFallback(s), slot, shareRuns})
			} else if claimed {
				out = append(out, quotaShare{s, slot, now})
			} else if w.copiedSlot(s, slot).exists() { // its takeover is no new replica
				out = append(out, quotaShare{s, slot, shareRuns})
			} else if isClaimable(s, slot) {
				out = append(out, quotaShare{s, slot, shareNew})
			}
		}
	}
	slices.SortStableFunc(out, func(a, b quotaShare) int { return cmp.Compare(a.class, b.class) })
	return out
}

func clampToQuota(sum, quota stmt.Quota) stmt.Quota {
	if quota.CPUs > 0 {
		sum.CPUs = min(sum.CPUs, quota.CPUs)
	}
	if quota.Memory > 0 {
		sum.Memory = min(sum.Memory, quota.Memory)
	}
	if quota.Disk > 0 {
		sum.Disk = min(sum.Disk, quota.Disk)
	}
	return sum
}

// exceededLimit describes the first limit of quota that sum exceeds. It is empty if there is none.
func exceededLimit(sum, quota stmt.Quota) string {
	switch {
	case quota.Instances > 0 && sum.Instances > quota.Instances:
		return countNoun(quota.Instances, "instance")
	case quota.Replicas > 0 && sum.Replicas > quota.Replicas:
		return countNoun(quota.Replicas, "replica")
	case quota.CPUs > 0 && sum.CPUs > quota.CPUs:
		return countNoun(quota.CPUs, "vCPU")
	case quota.Memory > 0 && sum.Memory > quota.Memory:
		return fmt.Sprintf("%d MiB of memory", quota.Memory>>20)
	case quota.Disk > 0 && sum.Disk > quota.Disk:
		return fmt.Sprintf("%d MiB of disk", quota.Disk>>20)
	}
	return ""
}

func countNoun(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// Only a replica's present node has the definition of a VM that keeps its old size. A standby could not start that
// VM, so a holder undoes a release that the quota refuses. The fallback then passes to the next holder.

// markUndone notes in the claim of a copied replica that it stays with the fallback, if its VM runs that.
func (p *planner) markUndone(s *appspec.Spec, c *crdt.Claim, why string) {
	if previous, ok := s.Previous(); ok && s.HasCopies() && p.VMs[appspec.VMID(c.Instance, c.Slot)].runs(&previous) && p.mayRunPrevious(s) {
		c.Release.Trial, c.Release.Undone, c.Release.Restart = s.Fallback.From, why, previous.Restart
	}
}

// smallerFallback returns the fallback of a spec with copies, if it needs no more of anything. mayRunPrevious always
// allows such a fallback, so a replica that has returned to it stays there.
func smallerFallback(s *appspec.Spec) *appspec.Spec {
	if !s.HasCopies() {
		return nil
	}
	previous, ok := s.Previous()
	if need := place.Need(*s); !ok || need.Max(place.Need(previous)) != need {
		return nil
	}
	return &previous
}

// quotaMoveRefusal explains why the holder cannot pass on a replica whose release the quota refuses, and that it could
// not undo. The next holder would run that release. It is empty for all other replicas.
func (p *copyPlanner) quotaMoveRefusal(s *appspec.Spec, c crdt.Claim) string {
	why := p.survey.excessOf(s, c.Slot).why
	if why == "" && c.WhyUndone(s) == "" && p.Packs[s.Pack].State == Complete {
		_, why = p.judgeKeptDisks(s, c)
	}
	if why == "" {
		return ""
	}
	return "first ship a release that fits; the latest is " + why
}
