package world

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

// ReasonOverQuota begins every reason that names a quota.
const ReasonOverQuota = "over its owner's quota: "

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

// QuotaExcess tells why a slot is over its owner's quota. The zero value means that it is not.
type QuotaExcess struct {
	Why string
	// Change is true if only the owner's last change exceeds the quota. The replica then keeps its
	// old size, and counts as all that is left of the quota.
	Change bool
}

// Stops reports whether the replica may not run at all.
func (e QuotaExcess) Stops() bool { return e.Why != "" && !e.Change }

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
func (w World) overQuota(owner stmt.Key) map[slotID]QuotaExcess {
	over, _ := w.judgeQuota(owner)
	return over
}

// judgeQuota is overQuota, and also returns the account of an owner with a quota of disk.
func (w World) judgeQuota(owner stmt.Key) (over map[slotID]QuotaExcess, disks diskquota.Account) {
	quota, bounded := w.quotaOf(owner)
	if !bounded {
		return nil, disks
	}
	over = map[slotID]QuotaExcess{}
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
			over[sh.key()] = QuotaExcess{ReasonOverQuota + bound + " allowed", change}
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
		s := ActiveSpec(&w.Instances[i])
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
			if claimed && newestClaim(w.Claims[s.ID], slot).WhyUndone(s) != "" && SmallerFallback(s) != nil {
				out = append(out, quotaShare{SmallerFallback(s), slot, shareRuns})
			} else if claimed {
				out = append(out, quotaShare{s, slot, now})
			} else if w.CopiedSlot(s, slot).Exists() { // its takeover is no new replica
				out = append(out, quotaShare{s, slot, shareRuns})
			} else if IsClaimable(s, slot) {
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

// Overrun describes an owner whose instances exceed its quota.
type Overrun struct {
	Owner     stmt.Key
	Over, All int    // numbers of replicas
	Why       string // for the first replica that is over
}

// Overruns lists the owners that are over their quotas, by key.
func (w World) Overruns() []Overrun {
	var owners []stmt.Key
	for i := range w.Instances {
		owners = append(owners, w.Instances[i].Owner)
	}
	slices.SortFunc(owners, stmt.Key.Compare)
	var out []Overrun
	for _, k := range slices.Compact(owners) {
		over := w.overQuota(k)
		if len(over) == 0 {
			continue
		}
		o := Overrun{Owner: k, Over: len(over)}
		for _, sh := range w.quotaShares(k) {
			o.All++
			e := over[slotID{sh.spec.ID, sh.slot}]
			if o.Why == "" {
				o.Why = e.Why
			}
		}
		out = append(out, o)
	}
	return out
}

// FitsQuota reports whether an owner would be within the quota if an instance had the size of s. The
// owner's other instances count with their fallbacks, if they run those.
func (w World) FitsQuota(s *appspec.Spec) bool {
	if _, bounded := w.quotaOf(s.Owner); !bounded {
		return true
	}
	w.Instances = slices.Clone(w.Instances)
	for i := range w.Instances {
		switch o := &w.Instances[i]; {
		case o.ID == s.ID:
			o.VCPU, o.MemoryBytes, o.DiskBytes = s.VCPU, s.MemoryBytes, s.DiskBytes
		case o.Owner == s.Owner && WhyUndoneElsewhere(o, w.Claims[o.ID]) != "":
			*o, _ = o.Previous()
		}
	}
	return len(w.overQuota(s.Owner)) == 0
}
