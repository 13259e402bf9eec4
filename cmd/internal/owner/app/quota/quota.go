// Package quota predicts how the nodes will count a change against its owner's quota. The nodes decide.
package quota

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/diskquota"
	"github.com/formthefog/formation/crdt/place"
)

// Effect is the result of a change.
type Effect struct {
	// Needs is the quota with which all replicas get the change.
	Needs api.Quota
	// Enlarges is true if an existing replica grows under a quota of disk.
	Enlarges bool
	// FewerCopies has a sentence for each replica of the changed instance that lacks a copy, and for each other replica
	// that loses one.
	FewerCopies []string
}

type replica struct {
	diskquota.Replica
	name      string
	isChanged bool
}

// Predict returns the effect of next on an owner with these instances, in a swarm of so many nodes. A diskLimit of 0
// is none.
func Predict(diskLimit uint64, instances []api.Instance, next appspec.Spec, nodes int) (e Effect) {
	var all []replica
	if !slices.ContainsFunc(instances, func(i api.Instance) bool { return i.ID == next.ID }) {
		instances = append(slices.Clip(instances), api.Instance{ID: next.ID})
	}
	for _, i := range instances {
		s := next
		if i.ID != next.ID {
			s = appspec.Spec{
				Name: i.Name, Replicas: i.Desired.Replicas,
				VCPU: i.Spec.VCPU, MemoryBytes: i.Spec.MemoryBytes, DiskBytes: i.Spec.DiskBytes,
			}
		}
		list, need := listReplicas(i, s, i.ID == next.ID), place.Need(s)
		e.Needs.Instances += min(1, len(list))
		e.Needs.Replicas += len(list)
		e.Needs.CPUs += len(list) * need.CPUs
		e.Needs.Memory += uint64(len(list)) * need.Memory
		e.Needs.Disk += uint64(len(list)) * need.Disk
		all = append(all, list...)
	}
	if diskLimit == 0 {
		return e
	}
	var after diskquota.Account
	var disks []diskquota.Replica
	adds := false
	for _, r := range all {
		adds, e.Enlarges = adds || r.IsNew, e.Enlarges || r.isChanged && r.Has != 0 && r.Has < r.Asks
		r.Has, r.IsNew = r.Size(), false
		after.Add(r.Replica)
		disks = append(disks, r.Replica)
	}
	if adds || e.Enlarges {
		e.Needs.Disk = after.Replicas + after.Standbys
	}
	for n, allowed := range diskquota.ShareStandbys(diskLimit, disks) {
		r := all[n]
		expected := min(r.Standbys, r.WantedStandbys)
		if r.isChanged {
			expected = min(r.WantedStandbys, nodes-1)
		}
		switch {
		case allowed >= expected:
		case allowed == 0:
			e.FewerCopies = append(e.FewerCopies, r.name+" will have no standby, so the death of its node would lose its data")
		default:
			e.FewerCopies = append(e.FewerCopies, fmt.Sprintf("%s will have %d of %d standbys", r.name, allowed, r.WantedStandbys))
		}
	}
	return e
}

// listReplicas returns all slots of a changed instance, and of another only those that nodes have claimed.
func listReplicas(i api.Instance, s appspec.Spec, isChanged bool) (list []replica) {
	for slot := range s.Replicas {
		p, _ := i.ProtectionOf(slot)
		r := replica{diskquota.Replica{Asks: place.Need(s).Disk, IsNew: true, Standbys: len(p.Copies), WantedStandbys: p.Wanted}, s.Name, isChanged}
		for _, claimed := range i.Replicas {
			if claimed.Slot == slot {
				r.IsNew, r.Has = false, max(r.Has, claimed.DiskBytes)
			}
		}
		if s.Replicas > 1 {
			r.name += fmt.Sprintf("/%d", slot)
		}
		if isChanged {
			r.WantedStandbys = s.WantedCopies() - 1
		} else if r.Has != 0 && i.Status == api.StatusFailure { // its latest release may be refused or undone
			r.Replica = r.Unchanged()
		}
		if isChanged || !r.IsNew {
			list = append(list, r)
		}
	}
	return list
}
