package client

import (
	"context"
	"fmt"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/internal/owner/filecopy"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

// CopyTo copies files from this machine to one replica. They belong to the user that h names, if any.
func (c *Client) CopyTo(ctx context.Context, i api.Instance, h Ref, r filecopy.Request) (filecopy.Result, error) {
	g, err := c.copyGuest(i, h, r)
	if err != nil {
		return filecopy.Result{}, err
	}
	r.Owner = h.User
	return filecopy.Upload(ctx, g, r)
}

// CopyFrom copies files from one replica to this machine.
func (c *Client) CopyFrom(ctx context.Context, i api.Instance, h Ref, r filecopy.Request) (filecopy.Result, error) {
	g, err := c.copyGuest(i, h, r)
	if err != nil {
		return filecopy.Result{}, err
	}
	return filecopy.Download(ctx, g, r)
}

func (c *Client) copyGuest(i api.Instance, h Ref, r filecopy.Request) (g filecopy.Guest, err error) {
	if err := c.RequireOwner(i); err != nil {
		return g, err
	}
	if h.Slot < 0 && countWantedSlots(i) > 1 {
		return g, usererr.Errorf(api.ExitUsage, "%s has %d replicas, each with its own files; name one of them", i.Name, i.Desired.Replicas).
			Hint("write %s/0:%s", i.Name, r.Remote)
	}
	list, err := ReachableReplicas(i, h)
	if err != nil {
		return g, err
	}
	g.Name = fmt.Sprintf("%s/%d", i.Name, list[0].Slot)
	g.Run = func(ctx context.Context, argv []string, stdio guest.ExecIO) (int, error) {
		return c.runMaintenance(ctx, i, list[0], argv, stdio)
	}
	return g, nil
}

// runMaintenance runs a tool of the base as root in exactly this replica.
func (c *Client) runMaintenance(ctx context.Context, i api.Instance, r api.Replica, argv []string, stdio guest.ExecIO) (int, error) {
	i.Replicas = []api.Replica{r}
	return c.runCommand(ctx, i, Ref{Slot: r.Slot}, Command{ExecRequest: guest.ExecRequest{Argv: argv, Env: []string{guest.MaintenanceEnv}}, IO: stdio})
}
