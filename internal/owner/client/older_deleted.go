package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

// An older form signs no record when it deletes an instance. It leaves the hosts in a file on its own machine. A
// node's history has them too, but without the owner's signature, so the owner must confirm those.

// rememberedHosts is the file of one deleted instance.
type rememberedHosts struct {
	Hosts []stmt.Key `json:"hosts,omitempty"`
	Any   bool       `json:"any,omitempty"`
}

// recallHosts returns the hosts of a deleted instance, or no choice if this machine did not delete it.
func (c *Client) recallHosts(id string) (hostChoice, error) {
	if c.cfg.Store == nil || !stmt.IsLabel(id) { // a node has reported id
		return hostChoice{}, nil
	}
	var saved rememberedHosts
	data, err := os.ReadFile(filepath.Join(c.cfg.Store.Dir+"-deleted-hosts", id))
	if errors.Is(err, fs.ErrNotExist) {
		return hostChoice{}, nil
	} else if err == nil {
		err = json.Unmarshal(data, &saved)
	}
	if err != nil {
		return hostChoice{}, usererr.Errorf(api.ExitFailed, "read the hosts of the deleted instance %s: %w", id, err).Hint("name the hosts with --on")
	}
	return hostChoice{keys: saved.Hosts, isAny: saved.Any}, nil
}

// requireRecordedHosts fails if the connected node's history says that a deleted instance had other
// hosts than the ones that its restore would get.
func (c *Client) requireRecordedHosts(ctx context.Context, p *RestorePlan, hosts hostChoice) error {
	var had []stmt.Key
	err := c.API().History(ctx, api.HistoryOptions{Instance: p.deleted.instanceID()}, func(e history.PastEvent) error {
		if len(e.Hosts) > 0 {
			had = e.Hosts
		}
		return nil
	})
	if err != nil && ExitCode(err) != api.ExitNotFound { // the first version keeps no history
		return fmt.Errorf("look up the hosts of %s: %w", p.Name, err)
	}
	if len(had) == 0 || slices.Equal(had, hosts.keys) {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "the connected node reports that %s had the hosts %s, and this machine cannot verify that; nothing was restored", p.Name, c.nodeNames(ctx, had)).
		Hint("if they are right, run the command with --on %s", joinHosts(had)).
		Hint("or run it on the machine that deleted the instance, which remembers them")
}

// planWithoutRecord completes the plan for a deleted instance of which only the volumes are left.
func (c *Client) planWithoutRecord(ctx context.Context, p *RestorePlan) error {
	progress.Warn(ctx, KindSettings, "the swarm has no record of %s, as after a deletion by an older form; its variables, secrets, added jobs, domains, mode of copies and schedule of backups do not return", p.Name)
	if known, err := c.carryOutRestores(ctx, p.deleted.node); err != nil {
		return err
	} else if !known && len(p.target.Secrets) == 0 && c.isComposeService(ctx, p.deleted.Pack) {
		p.HeldFor = []string{crdt.UnknownSecrets} // an older node does not record the names
	} else if !known && len(p.target.Secrets) == 0 {
		progress.Note(ctx, KindSecrets, "%s is a new instance, so its app starts without secrets, such as passwords\n"+
			"hint: to set one, also while this command waits: form secret set %[1]s KEY (add --env for a variable), then form manage restart %[1]s", p.Name)
	}
	return nil
}

func (c *Client) isComposeService(ctx context.Context, pack string) (is bool) {
	_ = c.WithStore(ctx, func(s *store.Store) error { // the ship that follows reports a broken store
		root := c.findRoot(ctx, s, pack)
		is = root != nil && root.Run.Project != ""
		return nil
	})
	return is
}
