package main

import (
	"context"
	"errors"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
)

// latestCheckpoints returns, by slot, the latest checkpoint that was made while pack ran.
func latestCheckpoints(all []nodeDisk, pack string) map[int]nodeDisk {
	out := map[int]nodeDisk{}
	for _, d := range all {
		last, found := out[d.Slot]
		if d.State == api.DiskCheckpoint && d.Pack == pack && pack != "" && (!found || compareTimes(d.Since, last.Since) > 0) {
			out[d.Slot] = d
		}
	}
	return out
}

// scheduleVolumeRollback makes each replica use its checkpoint at its next start. It succeeds for
// all replicas or for none.
func (a *app) scheduleVolumeRollback(ctx context.Context, i api.Instance, to map[int]nodeDisk) error {
	return a.withWholeInstance(ctx, i.Name, func(c *swarm.Conn, i api.Instance) error {
		for _, r := range i.Replicas {
			if to[r.Slot].Name == "" || to[r.Slot].Node != r.Node {
				return cli.Errorf(api.ExitNotFound, "no checkpoint of %s/%d remains from that release", i.Name, r.Slot).
					Hint("to list the checkpoints: form checkpoint ls %s", i.Name).
					Hint("to roll back without changing the volumes, omit --volumes")
			}
		}
		for n, r := range i.Replicas {
			if err := a.requestCheckpoint(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointReturn, Name: to[r.Slot].Name}); err != nil {
				i.Replicas = i.Replicas[:n] // another restore may be under way in the others
				return errors.Join(err, a.cancelVolumeRollback(context.WithoutCancel(ctx), c, i))
			}
		}
		return nil
	})
}

// undoVolumeRollback cancels scheduleVolumeRollback, unless the instance has switched to pack.
func (a *app) undoVolumeRollback(ctx context.Context, i api.Instance, pack string) error {
	return a.withWholeInstance(ctx, i.Name, func(c *swarm.Conn, i api.Instance) error {
		if i.Pack == pack {
			return nil
		}
		return a.cancelVolumeRollback(ctx, c, i)
	})
}

func (a *app) cancelVolumeRollback(ctx context.Context, c *swarm.Conn, i api.Instance) (err error) {
	for _, r := range i.Replicas {
		err = errors.Join(err, a.requestCheckpoint(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointReturn}))
	}
	return err
}
