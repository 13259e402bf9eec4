package admin

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
)

// AdmitFenced is AdmitMember that also changes the fence around all of the owner's instances. It returns once their
// hosts enforce that fence.
func AdmitFenced(ctx context.Context, c *client.Client, key stmt.Key, r api.AdmitRequest, change fence.Change) (api.Member, error) {
	if change == (fence.Change{}) {
		return AdmitMember(ctx, c, key, r)
	}
	m, err := FindMember(ctx, c, key.String())
	if err != nil && client.ExitCode(err) != api.ExitNotFound {
		return m, err
	}
	r.Fence = new(change.Apply(m.Fence, 0))
	instances, err := c.API().Instances(ctx, &key)
	if err != nil {
		return m, err
	}
	if err := checkOwnersFence(ctx, c, instances, *r.Fence); err != nil {
		return m, err
	}
	m, err = AdmitMember(ctx, c, key, r)
	for _, i := range instances {
		if err == nil {
			err = ship.WarnIfHostDown(ctx, ship.AwaitFence(ctx, c, i.ID))
		}
	}
	return m, err
}

// checkOwnersFence refuses a fence for which nodes would give up replicas.
func checkOwnersFence(ctx context.Context, c *client.Client, instances []api.Instance, f fence.Fence) error {
	if f.IsZero() {
		instances = nil
	}
	if at := slices.IndexFunc(instances, func(i api.Instance) bool { return i.Confidential }); at >= 0 {
		return usererr.Errorf(api.ExitUsage, "this owner's instance %s is confidential, so it cannot have a fence; nothing was changed", instances[at].Name).
			Hint("let the owner delete it, and run this command again")
	}
	return hosting.RequireHostsAboveFloor(ctx, c, instances...)
}
