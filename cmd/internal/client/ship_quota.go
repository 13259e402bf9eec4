package client

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/quota"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place"
)

// WarnPlannedQuota warns if a plan would exceed the owner's quota, and describes each exceeded limit. It is for a
// front end that shows the plan; after Apply, the instance's status tells the same.
func (c *Client) WarnPlannedQuota(ctx context.Context, p *ShipPlan) (over []string) {
	limits, effect, err := c.predictQuota(ctx, p.After)
	if err != nil {
		progress.Warn(ctx, KindQuota, "the quota is unknown: %v", err)
	} else if over = ExceededLimits(effect.Needs, limits); len(over) > 0 {
		progress.Warn(ctx, KindQuota, "with this release of %s, the owner needs %s; replicas over the quota do not start, or keep their old size\n"+
			"hint: %s", p.After.Name, strings.Join(over, ", "), QuotaRemedy)
	}
	return over
}

// warnFewerCopies names the replicas for whose copies the quota has no room after a change.
func (c *Client) warnFewerCopies(ctx context.Context, before, after crdt.Spec) {
	if after.Replicas <= before.Replicas && after.WantedCopies() <= before.WantedCopies() && place.Need(after).Disk <= place.Need(before).Disk {
		return
	}
	limits, effect, err := c.predictQuota(ctx, after)
	if err != nil {
		progress.Warn(ctx, KindQuota, "the quota is unknown: %v", err)
	} else if len(effect.FewerCopies) > 0 && len(ExceededLimits(effect.Needs, limits)) == 0 {
		progress.Warn(ctx, KindQuota, "the quota of disk has no room for all copies: %s\nhint: %s", strings.Join(effect.FewerCopies, "; "), QuotaRemedy)
	}
}

func (c *Client) predictQuota(ctx context.Context, next crdt.Spec) (limits api.Quota, none quota.Effect, err error) {
	owner, err := c.Owner()
	if err != nil || next.Phase == crdt.PhaseStopped {
		return limits, none, err
	}
	members, err := c.API().Members(ctx)
	at := slices.IndexFunc(members, func(m api.Member) bool { return m.Key == owner })
	if err != nil || at < 0 || members[at].Quota == (api.Quota{}) {
		return limits, none, err
	}
	mine, err := c.API().Instances(ctx, &owner)
	if err != nil {
		return limits, none, err
	}
	nodes, err := c.API().BriefNodes(ctx)
	return members[at].Quota, quota.Predict(members[at].Quota.Disk, mine, next, len(nodes)), err
}
