package release

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

// deletedPackLife is as long as nodes keep the volumes of a deleted instance.
const deletedPackLife = 7 * 24 * time.Hour

// PacksToKeep returns the packs that a node should not collect, so that any machine can go back to them: the earlier
// ones of each instance whose present pack the node has, and those of instances that were deleted lately. No quota
// counts these packs, so an owner with a budget or a quota of disk gets only one earlier pack per instance.
func PacksToKeep(v *crdt.View, node stmt.Key, now time.Time) (packs []string) {
	self, _ := v.Node(node)
	for _, owner := range v.RecordOwners() {
		isLimited := hasLimitedDisk(v, owner)
		for _, s := range v.InstancesOf(owner) {
			if !slices.Contains(self.Holds, s.Pack) || !v.MayRun(&s, node) {
				continue
			}
			h := ReadHistory(v.Records(owner, s.ID), s, nil)
			for at := len(h) - 1; at >= h.First(); at-- {
				if h[at].Spec.Pack == s.Pack || h.HasFailed(at) {
					continue
				}
				packs = append(packs, h[at].Spec.Pack)
				if isLimited {
					break
				}
			}
		}
		if isLimited {
			continue
		}
		for _, r := range v.DeletedRecords(owner) {
			if r.Spec.Pack != "" && now.Sub(r.Time).Abs() < deletedPackLife {
				packs = append(packs, r.Spec.Pack)
			}
		}
	}
	return packs
}

// AwaitedPacks returns the present packs of the instances that have no host with that pack, for example because no node
// is eligible yet. The node's copy may then be the last. Nothing counts these packs, so an owner whose disk is limited,
// in the network or by the node's operator, gets them only if the node has room.
func AwaitedPacks(v *crdt.View, node stmt.Key, hasRoom bool) (packs []string) {
	self, _ := v.Node(node)
	reserve, perOwner := nodelabel.LimitsIn(self.Labels)
	limitsOthers := reserve.Disk > 0 || perOwner.Disk > 0
	for _, s := range v.Instances() {
		_, isRefused := nodelabel.RefusalIn(self.Labels, &s)
		isLimited := hasLimitedDisk(v, s.Owner) || limitsOthers && !nodelabel.IsOperatorIn(self.Labels, s.Owner)
		if !isRefused && (hasRoom || !isLimited) && !hasHostWithPack(v, &s) {
			packs = append(packs, s.Pack)
		}
	}
	return packs
}

func hasHostWithPack(v *crdt.View, s *appspec.Spec) bool {
	return slices.ContainsFunc(v.Claims(s.ID), func(c crdt.Claim) bool {
		host, _ := v.Node(c.Node)
		return slices.Contains(host.Holds, s.Pack)
	})
}

func hasLimitedDisk(v *crdt.View, owner stmt.Key) bool {
	quota, _ := v.Quota(owner)
	return quota.Disk > 0 || v.Budget(owner) > 0
}
