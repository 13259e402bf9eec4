package ship

import (
	"context"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/readers"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
)

// CheckShownPlan precedes Apply for a plan that a person has taken time to read. Its error wraps
// edit.ErrStalePlan if the instance has changed, or if a disk that the plan found empty has data by now.
func CheckShownPlan(ctx context.Context, c *client.Client, p *Plan) error {
	p.author.Store(nil) // the owner may have signed other statements since
	if _, err := confirmPlan(ctx, c, p, nil); err != nil || !p.dropsEmptyDisk {
		return err
	}
	i, err := c.API().Instance(ctx, p.Before.ID)
	if err != nil {
		return err
	}
	disks, err := c.SurveyDisks(ctx, i, false, client.SurveyTimeout)
	if err != nil || !disks.HasData() {
		return err
	}
	e := usererr.Errorf(api.ExitFailed, "%s was not shipped: its disk has got data since the plan was made, and would be replaced", i.Name)
	e.Err = edit.ErrStalePlan
	return e.Hint("check it, and ship again: {form status %s}", i.Name)
}

func (p *Plan) staleError() error {
	return usererr.Errorf(api.ExitFailed, "%s was not shipped: %w", p.After.Name, edit.ErrStalePlan).
		Hint("check it, and ship again: {form status %s}", p.After.Name)
}

// PlannedReaders lists the readers of the instance as a plan would leave it. It does not look for former hosts.
func PlannedReaders(ctx context.Context, c *client.Client, p *Plan) ([]readers.Reader, error) {
	owner, err := c.Owner()
	if err != nil {
		return nil, err
	}
	i, spec := api.Instance{Owner: owner, Pack: p.After.Pack}, p.After
	spec.Owner = owner
	if !p.IsNew() {
		if i, err = c.API().Instance(ctx, p.Before.ID); err != nil {
			return nil, err
		}
	}
	v, err := c.OwnerView(ctx, owner)
	if err != nil {
		return nil, err
	}
	return readers.ListForSpec(ctx, c, v, spec, i, nil, client.IsLocked(p.Root))
}

// WarnPlannedQuota warns if a plan would exceed the owner's quota, and describes each exceeded limit. It is for a
// front end that shows the plan; after Apply, the instance's status tells the same.
func WarnPlannedQuota(ctx context.Context, c *client.Client, p *Plan) (over []string) {
	limits, effect, err := edit.PredictQuota(ctx, c, p.withKeptSize())
	if err != nil {
		progress.Warn(ctx, client.KindQuota, "the quota is unknown: %v", err)
	} else if over = edit.ExceededLimits(effect.Needs, limits); len(over) > 0 {
		progress.Warn(ctx, client.KindQuota, "with this release of %s, the owner needs %s; replicas over the quota do not start, or keep their old size\n"+
			"hint: %s", p.After.Name, strings.Join(over, ", "), edit.QuotaRemedy)
	}
	return over
}

// withKeptSize returns the planned spec with the size that its replicas would really have.
func (p *Plan) withKeptSize() appspec.Spec {
	s := p.After
	s.DiskBytes = max(s.DiskBytes, p.keptSize)
	return s
}
