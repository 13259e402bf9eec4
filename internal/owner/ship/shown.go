package ship

import (
	"context"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/owner/readers"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

// CheckShownPlan precedes Apply for a plan that a person has taken time to read. Its error wraps
// edit.ErrStalePlan if the instance has changed, or if a disk that the plan found empty has data by now.
func CheckShownPlan(ctx context.Context, c *client.Client, p *Plan) error {
	p.author.Store(nil) // the owner may have signed other statements since
	if _, err := confirmPlan(ctx, c, p); err != nil || !p.dropsEmptyDisk {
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
	return usererr.Errorf(api.ExitFailed, "%s was not shipped: %w", p.After.Name, edit.ErrStalePlan).Hint("check it, and ship again: {form status %s}", p.After.Name)
}

// PlannedReaders is readers.List for the instance as a plan would leave it. It does not look for former hosts.
func PlannedReaders(ctx context.Context, c *client.Client, p *Plan) ([]readers.Reader, error) {
	owner, err := c.Owner()
	if err != nil {
		return nil, err
	}
	i, spec := api.Instance{Owner: owner, Pack: p.After.Pack}, p.After
	if spec.Owner = owner; !p.IsNew() {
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
