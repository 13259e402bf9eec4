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
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/history"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store/whole"
)

// The shared state drops a spec with its instance. The machine that deletes an instance therefore
// remembers its hosts for a restore. A node's history has them too, but without the owner's
// signature, so the owner must confirm those.

// rememberedHosts is the file of one deleted instance.
type rememberedHosts struct {
	Hosts []stmt.Key `json:"hosts,omitempty"`
	Any   bool       `json:"any,omitempty"`
}

// hostsMemory is much longer than nodes keep volumes, because a node that is down starts to count late.
const hostsMemory = 90 * 24 * time.Hour

func (c *Client) rememberedHostsDir() string { return c.cfg.Store.Dir + "-deleted-hosts" }

// RememberHosts keeps the hosts of an instance for RestoreDeleted. Call it before signing its deletion.
func (c *Client) RememberHosts(ctx context.Context, au *crdt.Author, id string) {
	if s, _ := FindSpec(au, id); hasVolumes(s) {
		c.rememberChoice(ctx, s.ID, s.Name, hostChoice{keys: s.Operators, isAny: s.AnyHost})
	}
}

// rememberChoice only warns if it fails, because a full disk must not prevent a deletion.
func (c *Client) rememberChoice(ctx context.Context, id, name string, hosts hostChoice) {
	if !hosts.isMade() || !c.canRememberHosts(id) {
		return
	}
	if err := saveHosts(c.rememberedHostsDir(), id, hosts); err != nil {
		progress.Warn(ctx, KindHosts, "this machine cannot remember the hosts of %s, so form restore --deleted will need --on: %v", name, err)
	}
}

// canRememberHosts checks id too, because it becomes a file name, and a node may have reported it.
func (c *Client) canRememberHosts(id string) bool { return c.cfg.Store != nil && stmt.IsLabel(id) }

// saveHosts also removes the files that have expired.
func saveHosts(dir, id string, hosts hostChoice) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, f := range files {
		info, err := f.Info()
		if err == nil && time.Since(info.ModTime()) > hostsMemory {
			err = os.Remove(filepath.Join(dir, f.Name()))
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	data, err := json.Marshal(rememberedHosts{hosts.keys, hosts.isAny})
	if err != nil {
		return err
	}
	return whole.Write(filepath.Join(dir, id), data, 0o600)
}

// recallHosts returns the hosts of a deleted instance, or no choice if this machine did not delete it.
func (c *Client) recallHosts(id string) (hostChoice, error) {
	if !c.canRememberHosts(id) {
		return hostChoice{}, nil
	}
	var saved rememberedHosts
	data, err := os.ReadFile(filepath.Join(c.rememberedHostsDir(), id))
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
	var words []string
	for _, k := range had {
		words = append(words, k.String())
	}
	return usererr.Errorf(api.ExitUsage, "the connected node reports that %s had the hosts %s, and this machine cannot verify that; nothing was restored", p.Name, c.nodeNames(ctx, had)).
		Hint("if they are right, run the command with --on %s", strings.Join(words, ",")).
		Hint("or run it on the machine that deleted the instance, which remembers them")
}

// requireSameHosts fails if on differs from the hosts of an existing instance, which a restore does not
// move. Equal ones pass, so that an interrupted command can be repeated.
func (c *Client) requireSameHosts(ctx context.Context, i api.Instance, on Hosts) error {
	if on == nil {
		return nil
	}
	_, spec, err := c.loadSpec(ctx, i)
	if err != nil {
		return err
	}
	hosts, err := c.resolveHosts(ctx, on, spec.Operators, spec.Grant)
	if err != nil || slices.Equal(hosts.keys, spec.Operators) {
		return err
	}
	return usererr.Errorf(api.ExitUsage, "%s exists, and a restore does not change its hosts; nothing was restored", i.Name).
		Hint("change them first, then restore: form manage update %s --on %s", i.Name, strings.Join(on, ",")).
		Hint("or restore a separate instance there: add --name %s-copy", i.Name)
}
