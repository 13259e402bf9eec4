package ship

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
)

// planSleep follows the file only where it differs from that of the present pack. So the later of a flag and an edit wins.
func (pl *planner) planSleep(ctx context.Context) error {
	p, r := pl.plan, pl.request
	written := p.Root.Run.Sleep
	switch pl.sleep = pl.from.Sleep; {
	case r.Sleep != nil:
		pl.sleep = *r.Sleep
	case !r.isShip() || r.InPlace:
	case p.IsNew():
		pl.sleep = written
		if written == 0 && len(p.predecessors) == 1 && p.predecessors[0].Deletion == nil { // a renamed service
			pl.sleep = p.predecessors[0].Spec.Sleep
		}
	case r.Reset:
		pl.sleep = written
	case written != pl.sleep:
		if present := pl.c.FindRoot(ctx, pl.store, p.Before.Pack); present == nil && written != 0 || present != nil && present.Run.Sleep != written {
			pl.sleep = written
		}
	}
	return nil
}

// checkSleep refuses a sleep that no node could give.
func checkSleep(after appspec.Spec) error {
	if after.Sleep != 0 && !after.CanSleep() {
		return usererr.Errorf(api.ExitUsage, "%s cannot sleep, because it is confidential or has PARTITION fence; nothing was changed", after.Name).
			Hint("to keep it awake, delete the setting from its file, or add --sleep off")
	}
	return nil
}
