package guests

import (
	"context"
	"fmt"

	"github.com/formthefog/formation/cmd/internal/owner/app/filecopy"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// CopyTo copies files from this machine to one replica. They belong to the user that h names, if any.
func CopyTo(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, r filecopy.Request) (filecopy.Result, error) {
	g, err := copyGuest(c, i, h, r)
	if err != nil {
		return filecopy.Result{}, err
	}
	r.Owner = h.User
	return filecopy.Upload(ctx, g, r)
}

// CopyFrom copies files from one replica to this machine.
func CopyFrom(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, r filecopy.Request) (filecopy.Result, error) {
	g, err := copyGuest(c, i, h, r)
	if err != nil {
		return filecopy.Result{}, err
	}
	return filecopy.Download(ctx, g, r)
}

func copyGuest(c *client.Client, i api.Instance, h client.Ref, r filecopy.Request) (g filecopy.Guest, err error) {
	if err := c.RequireOwner(i); err != nil {
		return g, err
	}
	if h.Slot < 0 && appinfo.CountWantedSlots(i) > 1 {
		return g, usererr.Errorf(api.ExitUsage, "%s has %d replicas, each with its own files; name one of them", i.Name, i.Desired.Replicas).
			Hint("write %s/0:%s", i.Name, r.Remote)
	}
	list, err := c.ReachableReplicas(i, h)
	if err != nil {
		return g, err
	}
	g.Name = fmt.Sprintf("%s/%d", i.Name, list[0].Slot)
	g.Run = func(ctx context.Context, argv []string, stdio guestwire.ExecIO) (int, error) {
		return RunMaintenance(ctx, c, i, list[0], argv, stdio)
	}
	return g, nil
}

// RunMaintenance runs a tool of the base as root in exactly this replica.
func RunMaintenance(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, argv []string, stdio guestwire.ExecIO) (int, error) {
	i.Replicas = []api.Replica{r}
	return TryCommand(ctx, c, i, client.Ref{Slot: r.Slot}, Command{Argv: argv, Env: []string{guestwire.MaintenanceEnv}, IO: stdio})
}
