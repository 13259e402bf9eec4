package release

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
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
		quota, _ := v.Quota(owner)
		isLimited := quota.Disk > 0 || v.Budget(owner) > 0
		for _, s := range v.InstancesOf(owner) {
			if !slices.Contains(self.Holds, s.Pack) || !v.MayRun(&s, node) {
				continue
			}
			h := ReadHistory(v.Records(owner, s.ID), s, nil)
			for at := len(h) - 1; at >= h.First(); at-- {
				if h[at].Spec.Pack == s.Pack || h.HasFailed(at) {
					continue
				}
				if packs = append(packs, h[at].Spec.Pack); isLimited {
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
