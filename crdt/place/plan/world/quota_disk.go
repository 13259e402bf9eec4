package world

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/diskquota"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/internal/wording"
	"github.com/formthefog/formation/crdt/stmt"
)

// DiskLimit returns an owner's quota of disk, or 0 if there is none.
func (w World) DiskLimit(owner stmt.Key) uint64 {
	if quota, bounded := w.quotaOf(owner); bounded {
		return quota.Disk
	}
	return 0
}

// ReportedDisk returns the crdt.Claim.Disk of a slot's newest claim, or 0.
func ReportedDisk(claims []crdt.Claim, slot int) uint64 { return newestClaim(claims, slot).Disk }

func (w World) diskOf(sh quotaShare) diskquota.Replica {
	r := diskquota.Replica{
		Asks: place.Need(*sh.spec).Disk, Has: ReportedDisk(w.Claims[sh.spec.ID], sh.slot), IsNew: sh.class == shareNew,
		WantedStandbys: sh.spec.WantedCopies() - 1,
	}
	// A standby that is down for a while is not listed.
	r.Standbys = len(PeersWith(w.CopiedSlot(sh.spec, sh.slot).Peers(), crdt.ListedStandby|crdt.WantedStandby))
	return r
}

// refuseDisks adds to over the slots whose specs fit the quota, but which cannot start or grow beside the disks that
// exist. It returns the account with all others.
func (w World) refuseDisks(limit uint64, shares []quotaShare, over map[slotID]QuotaExcess) diskquota.Account {
	account, kept := diskquota.Account{Limit: limit}, ""
	var mostKept uint64
	for _, sh := range shares {
		if over[sh.key()].Stops() {
			continue
		}
		r := w.diskOf(sh)
		account.Add(r)
		if !r.IsNew && r.Size()-r.Asks > mostKept {
			mostKept, kept = r.Size()-r.Asks, fmt.Sprintf("; %s keeps %s, as disks never shrink", sh.spec.Name, wording.FormatGiB(r.Has))
		}
	}
	for _, sh := range shares {
		if r := w.diskOf(sh); over[sh.key()].Why == "" && !account.Grant(r) {
			over[sh.key()] = QuotaExcess{describeAccount(account) + "; it needs " + wording.FormatGiB(r.Size()) + kept, !r.IsNew}
		}
	}
	return account
}

func describeAccount(a diskquota.Account) string {
	text := fmt.Sprintf("%s%d MiB of disk allowed, and replicas have %s", ReasonOverQuota, a.Limit>>20, wording.FormatGiB(a.Replicas))
	if a.Standbys > 0 {
		text += " and their last standbys " + wording.FormatGiB(a.Standbys)
	}
	return text
}

// MostDisk returns the size that the owner's quota allows for the disk and volumes of a claimed slot.
func (w World) MostDisk(s *appspec.Spec, slot int) (most uint64, bounded bool) {
	if w.DiskLimit(s.Owner) == 0 {
		return 0, false
	}
	over, account := w.judgeQuota(s.Owner)
	r := w.diskOf(quotaShare{s, slot, shareRuns})
	if over[slotID{s.ID, slot}].Why == "" && newestClaim(w.Claims[s.ID], slot).WhyUndone(s) == "" {
		r.Has = r.Size() // the account has granted that
	}
	return account.Most(r), true
}

// standbyQuota shares the disk that an owner's replicas leave of the quota. It returns nil if the owner's disk is
// unlimited.
func (w World) standbyQuota(owner stmt.Key) map[slotID]int {
	limit := w.DiskLimit(owner)
	if limit == 0 {
		return nil
	}
	over := w.overQuota(owner)
	shares := slices.DeleteFunc(w.quotaShares(owner), func(sh quotaShare) bool { return over[sh.key()].Stops() })
	slices.SortFunc(shares, func(a, b quotaShare) int {
		return cmp.Or(cmp.Compare(a.spec.ID, b.spec.ID), cmp.Compare(a.slot, b.slot))
	})
	replicas := make([]diskquota.Replica, len(shares))
	for i, sh := range shares {
		replicas[i] = w.diskOf(sh)
		if over[sh.key()].Change {
			replicas[i] = replicas[i].Unchanged()
		}
	}
	allowed := map[slotID]int{}
	for i, n := range diskquota.ShareStandbys(limit, replicas) {
		allowed[shares[i].key()] = n
	}
	return allowed
}
