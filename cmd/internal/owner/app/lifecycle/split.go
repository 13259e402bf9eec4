package lifecycle

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
)

// RefuseSplit fails if an instance has one replica with data, and would get further ones with data of their own.
// partition is its contract afterwards.
func RefuseSplit(ctx context.Context, c *client.Client, i api.Instance, replicas int, partition string) error {
	if appinfo.CountWantedSlots(i) != 1 || replicas <= 1 || partition == appspec.PartitionFence { // under fence, only one replica runs
		return nil
	}
	hasData := func(r api.Replica) bool {
		if !appinfo.HasRun(r) {
			return false
		}
		// A locked guest tells nothing, and erases its disk at each start.
		isUnknown := r.Written == "" && !i.Locked && (r.Ready || r.Phase == string(crdt.ClaimStopped))
		return appinfo.HasVolumes(i) || isUnknown || guests.AskWritten(ctx, c, i, r) == codes.WrittenData
	}
	if !slices.ContainsFunc(i.Replicas, hasData) && !appinfo.HasDataWithoutReplica(i) {
		return ctx.Err()
	}
	e := usererr.Errorf(api.ExitFailed, "%s has data, and each further replica would start without it and keep its own; nothing was changed", i.Name).
		Hint("if each replica may have its own data, add --separate-data")
	if !i.HasCopies() {
		e.Hint("to make one replica outlive its node, give it copies: {form update %s --replicate sync}", i.Name)
	}
	switch {
	case appinfo.HasVolumes(i):
	case i.Spec.Env[appinfo.ProjectVariable] != "":
		e.Hint("if it needs none of the files that it has written, set ephemeral: true below its x-formation")
	default:
		e.Hint("if it needs none of the files that it has written: {form update %s --ephemeral --replicas %d}", i.Name, replicas)
	}
	return e
}
