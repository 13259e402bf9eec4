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

// diskLimit returns an owner's quota of disk, or 0 if there is none.
func (w World) diskLimit(owner stmt.Key) uint64 {
	if quota, bounded := w.quotaOf(owner); bounded {
		return quota.Disk
	}
	return 0
}

// ReportedDisk returns the crdt.Claim.Disk of a slot's newest claim, or 0.
func ReportedDisk(claims []crdt.Claim, slot int) uint64 { return newestClaim(claims, slot).Disk }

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

// reportDisks puts the sizes of this node's VMs into its claims on s, if a quota needs them.
func (p *planner) reportDisks(s *appspec.Spec, claims []crdt.Claim) {
	for i := range claims {
		c := &claims[i]
		vm, exists := p.VMs[appspec.VMID(c.Instance, c.Slot)]
		if p.World.diskLimit(s.Owner) == 0 {
			c.Disk = 0
		} else if exists {
			c.Disk = cmp.Or(vm.Size.Disk, c.Disk)
		}
	}
}

func (w World) diskOf(sh quotaShare) diskquota.Replica {
	r := diskquota.Replica{
		Asks: place.Need(*sh.spec).Disk, Has: ReportedDisk(w.Claims[sh.spec.ID], sh.slot), IsNew: sh.class == shareNew,
		WantedStandbys: sh.spec.WantedCopies() - 1,
	}
	// A standby that is down for a while is not listed.
	r.Standbys = len(peersWith(w.copiedSlot(sh.spec, sh.slot).peers(), crdt.ListedStandby|crdt.WantedStandby))
	return r
}

// refuseDisks adds to over the slots whose specs fit the quota, but which cannot start or grow beside the disks that
// exist. It returns the account with all others.
func (w World) refuseDisks(limit uint64, shares []quotaShare, over map[slotID]quotaExcess) diskquota.Account {
	account, kept := diskquota.Account{Limit: limit}, ""
	var mostKept uint64
	for _, sh := range shares {
		if over[sh.key()].stops() {
			continue
		}
		r := w.diskOf(sh)
		account.Add(r)
		if !r.IsNew && r.Size()-r.Asks > mostKept {
			mostKept, kept = r.Size()-r.Asks, fmt.Sprintf("; %s keeps %s, as disks never shrink", sh.spec.Name, formatGiB(r.Has))
		}
	}
	for _, sh := range shares {
		if r := w.diskOf(sh); over[sh.key()].why == "" && !account.Grant(r) {
			over[sh.key()] = quotaExcess{describeAccount(account) + "; it needs " + formatGiB(r.Size()) + kept, !r.IsNew}
		}
	}
	return account
}

func describeAccount(a diskquota.Account) string {
	text := fmt.Sprintf("%s%d MiB of disk allowed, and replicas have %s", reasonOverQuota, a.Limit>>20, formatGiB(a.Replicas))
	if a.Standbys > 0 {
		text += " and their last standbys " + formatGiB(a.Standbys)
	}
	return text
}

// MostDisk returns the size that the owner's quota allows for the disk and volumes of a claimed slot.
func (w World) MostDisk(s *appspec.Spec, slot int) (most uint64, bounded bool) {
	if w.diskLimit(s.Owner) == 0 {
		return 0, false
	}
	over, account := w.judgeQuota(s.Owner)
	r := w.diskOf(quotaShare{s, slot, shareRuns})
	if over[slotID{s.ID, slot}].why == "" && newestClaim(w.Claims[s.ID], slot).WhyUndone(s) == "" {
		r.Has = r.Size() // the account has granted that
	}
	return account.Most(r), true
}

// keptDiskRefusal refuses a release that fits by its spec, but not with the larger disk or volumes that its VM keeps.
// It reserves the room otherwise. The pack must be complete.
func (p *planner) keptDiskRefusal(s *appspec.Spec, c *crdt.Claim) string {
	grown, why := p.judgeKeptDisks(s, *c)
	if why != "" {
		p.markUndone(s, c, why)
		return why
	}
	return p.tryReserve(grown, *c)
}

// judgeKeptDisks returns s with the size to which its release would enlarge a replica, and why that is over the quota.
func (p *planner) judgeKeptDisks(s *appspec.Spec, c crdt.Claim) (grown *appspec.Spec, why string) {
	vm := p.VMs[appspec.VMID(c.Instance, c.Slot)]
	asks, volumes := place.Need(*s).Disk, p.Packs[s.Pack].VolumeBytes
	disk := asks - min(asks, volumes)
	if vm.Incarnation == appspec.Incarnation(s, s.Pack) {
		disk = max(disk, vm.DiskBytes)
	}
	if volumes > 0 {
		volumes = max(volumes, vm.VolumeBytes)
	}
	if disk+volumes <= max(asks, vm.Size.Disk) {
		return s, ""
	}
	grown = new(*s)
	grown.DiskBytes = disk + volumes
	if most, bounded := p.World.MostDisk(s, c.Slot); bounded && grown.DiskBytes > most {
		why = fmt.Sprintf("%sits disk and volumes never shrink, so they would have %s, and %s are allowed", reasonOverQuota, formatGiB(grown.DiskBytes), formatGiB(most))
	}
	return grown, why
}

// standbyQuota shares the disk that an owner's replicas leave of the quota. It returns nil if the owner's disk is
// unlimited.
func (w World) standbyQuota(owner stmt.Key) map[slotID]int {
	limit := w.diskLimit(owner)
	if limit == 0 {
		return nil
	}
	over := w.overQuota(owner)
	shares := slices.DeleteFunc(w.quotaShares(owner), func(sh quotaShare) bool { return over[sh.key()].stops() })
	slices.SortFunc(shares, func(a, b quotaShare) int {
		return cmp.Or(cmp.Compare(a.spec.ID, b.spec.ID), cmp.Compare(a.slot, b.slot))
	})
	replicas := make([]diskquota.Replica, len(shares))
	for i, sh := range shares {
		replicas[i] = w.diskOf(sh)
		if over[sh.key()].change {
			replicas[i] = replicas[i].Unchanged()
		}
	}
	allowed := map[slotID]int{}
	for i, n := range diskquota.ShareStandbys(limit, replicas) {
		allowed[shares[i].key()] = n
	}
	return allowed
}
