package deploy

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/lists"
)

// checkRights refuses a plan whose stops, restarts or deletions the caller's key cannot sign, so that no
// project is left half deployed. PlanShip has checked the ships.
func (d *Plan) checkRights(ctx context.Context) error {
	leaving := lists.Map(d.dissolved, projectInstance.withoutFiles)
	if d.request.RemoveOrphans {
		leaving = append(leaving, d.orphans...)
	}
	for _, s := range d.services {
		var err error
		switch {
		case s.id == "":
		case s.Replicas == 0:
			err = d.checkChange(ctx, "stop", s.old, stopSpec)
		case d.request.recreates(s):
			err = d.checkChange(ctx, "restart", s.old, func(spec *appspec.Spec) { spec.Restart++ })
		}
		if err != nil {
			return err
		}
		leaving = append(leaving, lists.Map(s.former, projectInstance.withoutFiles)...)
	}
	for _, i := range leaving {
		if err := checkTakeDown(ctx, d.client, i, i.isWorthKeeping()); err != nil {
			return err
		}
	}
	return nil
}

// checkTakeDown fails if the caller's key may not stop an instance that is kept, or delete one that is not.
func checkTakeDown(ctx context.Context, c *client.Client, i projectInstance, isKept bool) error {
	return ship.CheckRights(ctx, c, "take down "+i.Name, i.Name, func(au *crdt.Author) (err error) {
		if isKept {
			_, err = au.Set(i.ID, stopSpec)
		} else {
			_, err = au.Delete(i.ID)
		}
		return err
	})
}

func (d *Plan) checkChange(ctx context.Context, verb string, i projectInstance, mutate func(*appspec.Spec)) error {
	return ship.CheckRights(ctx, d.client, verb+" "+i.Name, i.Name, func(au *crdt.Author) error {
		_, err := au.Set(i.ID, mutate)
		return err
	})
}

func stopSpec(s *appspec.Spec) { s.Phase = appspec.PhaseStopped }
