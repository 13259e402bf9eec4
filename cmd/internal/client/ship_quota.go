package client

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place"
)

// WarnPlannedQuota warns if a plan would exceed the owner's quota, and describes each exceeded limit. It is for a
// front end that shows the plan; after Apply, the instance's status tells the same.
func (c *Client) WarnPlannedQuota(ctx context.Context, p *ShipPlan) (over []string) {
	over, withCopies, err := c.findExceededLimits(ctx, p)
	if err != nil {
		progress.Warn(ctx, KindQuota, "the quota is unknown: %v", err)
	} else if len(over) > 0 {
		progress.Warn(ctx, KindQuota, "with this release of %s, the owner needs %s; replicas over the quota do not start, or keep their old size\n"+
			"hint: ask for less, or delete or shrink other instances", p.After.Name, strings.Join(over, ", "))
	} else if over = withCopies; len(over) > 0 {
		progress.Warn(ctx, KindQuota, "with this release of %s and all copies, the owner needs %s; so this instance or others get fewer copies, "+
			"and the death of a node can lose their data\nhint: ask for a smaller disk or smaller volumes, or delete or shrink other instances", p.After.Name, strings.Join(over, ", "))
	}
	return over
}

func (c *Client) findExceededLimits(ctx context.Context, p *ShipPlan) (over, withCopies []string, _ error) {
	owner, err := c.Owner()
	if err != nil {
		return nil, nil, err
	}
	members, err := c.API().Members(ctx)
	at := slices.IndexFunc(members, func(m api.Member) bool { return m.Key == owner })
	if err != nil || at < 0 || members[at].Quota == (api.Quota{}) || p.After.Phase == crdt.PhaseStopped {
		return nil, nil, err
	}
	mine, err := c.API().Instances(ctx, &owner)
	if err != nil {
		return nil, nil, err
	}
	nodes, err := c.API().BriefNodes(ctx)
	usage, quota := plannedUsage(mine, p.After), members[at].Quota
	over = ExceededLimits(usage, quota)
	usage.Disk += plannedCopiesDisk(mine, p.After, len(nodes))
	return over, ExceededLimits(usage, quota), err
}

// plannedCopiesDisk returns the disk of the standbys that other instances have, and of those that next can get.
func plannedCopiesDisk(instances []api.Instance, next crdt.Spec, nodes int) uint64 {
	sum := uint64(next.Replicas*max(0, min(next.WantedCopies(), nodes)-1)) * place.Need(next).Disk
	for _, i := range instances {
		for _, p := range i.Protection {
			if i.ID != next.ID {
				sum += uint64(len(p.Copies)) * i.Spec.DiskBytes
			}
		}
	}
	return sum
}

// plannedUsage adds all replicas of next to those of other instances that nodes have claimed. These count first.
func plannedUsage(instances []api.Instance, next crdt.Spec) (sum api.Quota) {
	add := func(s crdt.Spec, replicas int) {
		need := place.Need(s)
		sum.Instances += min(1, replicas)
		sum.Replicas += replicas
		sum.CPUs += replicas * need.CPUs
		sum.Memory += uint64(replicas) * need.Memory
		sum.Disk += uint64(replicas) * need.Disk
	}
	add(next, next.Replicas)
	for _, i := range instances {
		if i.ID != next.ID {
			add(crdt.Spec{VCPU: i.Spec.VCPU, MemoryBytes: i.Spec.MemoryBytes, DiskBytes: i.Spec.DiskBytes}, min(countClaimedSlots(i), i.Desired.Replicas))
		}
	}
	return sum
}
