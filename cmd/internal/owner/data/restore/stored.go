package restore

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/jsonfile"
)

// A stored deletion may have no record. Its hosts are then in a file beside the store of the machine that deleted it. A
// node's history has them too, but without the owner's signature, so the owner must confirm those.

// rememberedHosts is the file of one deleted instance.
type rememberedHosts struct {
	Hosts []stmt.Key `json:"hosts,omitempty"`
	Any   bool       `json:"any,omitempty"`
}

// recallHosts returns the hosts of a deleted instance, or no choice if this machine did not delete it.
func recallHosts(c *client.Client, id string) (hosting.Choice, error) {
	if c.PackStore() == nil || !stmt.IsLabel(id) { // a node has reported id
		return hosting.Choice{}, nil
	}
	var saved rememberedHosts
	if err := jsonfile.ReadIfExists(filepath.Join(c.PackStore().Dir+"-deleted-hosts", id), &saved); err != nil {
		return hosting.Choice{}, usererr.Errorf(api.ExitFailed, "read the hosts of the deleted instance %s: %w", id, err).Hint("name the hosts with --on")
	}
	return hosting.Choice{Keys: saved.Hosts, IsAny: saved.Any}, nil
}

// requireRecordedHosts fails if the connected node's history says that a deleted instance had other
// hosts than the ones that its restore would get.
func requireRecordedHosts(ctx context.Context, c *client.Client, p *Plan, hosts hosting.Choice) error {
	var had []stmt.Key
	err := c.API().History(ctx, api.HistoryOptions{Instance: p.deleted.instanceID()}, func(e history.PastEvent) error {
		if len(e.Hosts) > 0 {
			had = e.Hosts
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("look up the hosts of %s: %w", p.Name, err)
	}
	if len(had) == 0 || slices.Equal(had, hosts.Keys) {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "the connected node reports that %s had the hosts %s, and this machine cannot verify that; nothing was restored",
		p.Name, c.NodeNames(ctx, had)).
		Hint("if they are right, run the command with --on %s", joinHosts(had)).
		Hint("or run it on the machine that deleted the instance, which remembers them")
}

// planWithoutRecord completes the plan for a deleted instance of which only the volumes are left.
func planWithoutRecord(ctx context.Context, c *client.Client, p *Plan) error {
	progress.Warn(ctx, client.KindSettings,
		"the swarm has no record of %s; its variables, secrets, added jobs, domains, mode of copies and schedule of backups do not return", p.Name)
	err := c.API().History(ctx, api.HistoryOptions{Instance: p.deleted.instanceID()}, func(e history.PastEvent) error {
		if e.Fence.IsValid() { // it only narrows, so the node's word is enough
			p.laterFence = p.laterFence.Narrow(e.Fence)
		}
		return nil
	})
	if err != nil && client.ExitCode(err) != api.ExitNotFound {
		return fmt.Errorf("look up the fence of %s: %w", p.Name, err)
	}
	if p.deleted.hadFence && p.laterFence.Network().IsZero() {
		p.laterFence = fence.Closed
	}
	return nil
}
