package ship

import (
	"context"
	"errors"

	"github.com/formthefog/formation/cmd/internal/owner/app/lifecycle"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/store/rootnode"
)

// defaultReplicas applies when neither the request nor the pack sets the number. Two replicas that store anything would
// have two separate sets of data.
func defaultReplicas(root *rootnode.Root) int {
	if storesNothing(root) {
		return 2
	}
	return 1
}

// storesNothing reports whether the owner gives up all that a pack's programs write.
func storesNothing(root *rootnode.Root) bool {
	return len(root.Run.Volumes) == 0 && (root.Run.IsEphemeral() || client.IsLocked(root))
}

// refuseSplit lets an owner add replicas who gives up the data with the same ship.
func (pl *planner) refuseSplit(ctx context.Context) error {
	p, r := pl.plan, pl.request
	if p.IsNew() || r.SeparateData || storesNothing(p.Root) {
		return nil
	}
	isNumberGiven := r.Replicas > 0 || p.Root.Run.Replicas > 0 || p.Root.Run.Project != ""
	runsSeveral := p.After.Replicas > 1 && p.After.Partition != appspec.PartitionFence
	if runsSeveral && !isNumberGiven && !r.continuesHistory() && endsStoringNothing(ctx, pl.c, pl.store, p) {
		return usererr.Errorf(api.ExitFailed, "%s begins to store data, and each of its %d replicas would keep its own; nothing was changed",
			pl.name, p.After.Replicas).
			Hint("to keep the data in one version, with copies, add --replicas 1").Hint("if each replica may have its own data, add --separate-data")
	}
	if r.NewDisk && len(p.Root.Run.Volumes) == 0 {
		return nil
	}
	err := lifecycle.RefuseSplit(ctx, pl.c, pl.now, p.After.Replicas, p.After.Partition)
	if e, ok := errors.AsType[*usererr.Error](err); ok && r.Replicas == 0 {
		e.Hint("to ship it with one replica, add --replicas 1")
	}
	return err
}
