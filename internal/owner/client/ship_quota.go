package client

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/internal/owner/quota"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// WarnPlannedQuota warns if a plan would exceed the owner's quota, and describes each exceeded limit. It is for a
// front end that shows the plan; after Apply, the instance's status tells the same.
func (c *Client) WarnPlannedQuota(ctx context.Context, p *ShipPlan) (over []string) {
	limits, effect, err := c.predictQuota(ctx, p.withKeptSize())
	if err != nil {
		progress.Warn(ctx, KindQuota, "the quota is unknown: %v", err)
	} else if over = ExceededLimits(effect.Needs, limits); len(over) > 0 {
		progress.Warn(ctx, KindQuota, "with this release of %s, the owner needs %s; replicas over the quota do not start, or keep their old size\n"+
			"hint: %s", p.After.Name, strings.Join(over, ", "), QuotaRemedy)
	}
	return over
}

// withKeptSize returns the planned spec with the size that its replicas would really have.
func (p *ShipPlan) withKeptSize() crdt.Spec {
	s := p.After
	s.DiskBytes = max(s.DiskBytes, p.keptSize)
	return s
}

// checkDiskQuota names the replicas for whose copies the quota has no room after a change. It refuses to enlarge a
// replica with copies beyond the quota, because no standby could take over with that release.
func (c *Client) checkDiskQuota(ctx context.Context, before, after crdt.Spec) error {
	grows := place.Need(after).Disk > place.Need(before).Disk
	if !grows && after.Replicas <= before.Replicas && after.WantedCopies() <= before.WantedCopies() {
		return nil
	}
	switch limits, effect, err := c.predictQuota(ctx, after); {
	case err != nil:
		progress.Warn(ctx, KindQuota, "the quota is unknown: %v", err)
	case grows && effect.Enlarges && after.HasCopies() && effect.Needs.Disk > limits.Disk:
		return usererr.Errorf(api.ExitFailed, "the disk and volumes of %s never shrink, and would have %s; with all replicas and their last standbys, the owner would need %s, "+
			"and the quota is %s; %w", after.Name, phrase.Bytes(after.DiskBytes), phrase.Bytes(effect.Needs.Disk), phrase.Bytes(limits.Disk), ErrUnchanged).Hint("%s", QuotaRemedy)
	case len(effect.FewerCopies) > 0 && len(ExceededLimits(effect.Needs, limits)) == 0:
		progress.Warn(ctx, KindQuota, "the quota of disk has no room for all copies: %s\nhint: %s", strings.Join(effect.FewerCopies, "; "), QuotaRemedy)
	}
	return nil
}

func (c *Client) predictQuota(ctx context.Context, next crdt.Spec) (limits api.Quota, none quota.Effect, err error) {
	owner, err := c.Owner()
	if err != nil || next.Phase == crdt.PhaseStopped {
		return limits, none, err
	}
	members, err := c.API().Members(ctx)
	if err != nil && Code(err) == codes.NoEndpoint { // a node of the first version
		return limits, none, nil
	}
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
