package deploy

import (
	"context"
	"errors"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// Ships returns the plans of the instances that Apply ships.
func (d *Plan) Ships() (plans []*ship.Plan) {
	for _, s := range d.services {
		if s.plan != nil {
			plans = append(plans, s.plan)
		}
	}
	return plans
}

// ApplyShown is Apply for a plan that a person has taken time to read, so c may be a later connection.
// It never plans again. If an instance has changed since the plan was made, it signs nothing, and the
// error wraps edit.ErrStalePlan.
func (d *Plan) ApplyShown(ctx context.Context, c *client.Client) (Result, error) {
	if d.applied.Load() {
		return Result{}, errors.New("the plan was applied already")
	}
	d.client, d.isShown = c, true
	if err := checkUnchanged(ctx, c, d.present); err != nil {
		return Result{}, err
	}
	for _, p := range d.Ships() {
		if err := ship.CheckShownPlan(ctx, c, p); err != nil {
			return Result{}, err
		}
	}
	return d.Apply(ctx)
}

// ApplyShown is to Apply what Plan.ApplyShown is to Plan.Apply.
func (p *DownPlan) ApplyShown(ctx context.Context, c *client.Client) error {
	p.client = c
	if err := checkUnchanged(ctx, c, p.instances); err != nil {
		return err
	}
	return p.Apply(ctx)
}

// DeletesData reports whether the plan deletes this instance, and the instance has data.
func (p *DownPlan) DeletesData(id string) bool {
	return slices.ContainsFunc(p.instances, func(i projectInstance) bool { return i.ID == id && i.hasData() && !p.keeps(i) })
}

func checkUnchanged(ctx context.Context, c *client.Client, planned []projectInstance) error {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	for _, i := range planned {
		if now, _ := client.FindSpec(au, i.ID); now.ID != i.ID || now.Generation != i.Generation {
			return usererr.Errorf(api.ExitFailed, "the plan for %s was not applied: %w", i.Name, edit.ErrStalePlan).Hint("to check it: {form status %s}", i.Name)
		}
	}
	return nil
}
