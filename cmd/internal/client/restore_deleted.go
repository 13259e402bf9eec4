package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/backup"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// deletedVolumes are the volumes of a deleted instance, with their node.
type deletedVolumes struct {
	node stmt.Key
	api.LeftVolumes
}

// RestoreDeleted ships the pack of a deleted instance again, and gives it the volumes that a node has
// kept. Its settings and secrets were deleted, so its app is held until the secrets are set.
func (c *Client) RestoreDeleted(ctx context.Context, h Ref, to RestoreTarget) (Restored, error) {
	to.Name = cmp.Or(to.Name, h.Name)
	p := &RestorePlan{target: to}
	pending, err := c.findResumable(ctx, p)
	if e, ok := errors.AsType[*usererr.Error](err); ok && p.Instance.ID != "" {
		if left, _ := c.surveyDeleted(ctx); slices.ContainsFunc(left, h.ownedVolumes) { // an error only loses a hint
			e.Hint("to restore under another name: form restore --deleted %s --name %[1]s-old", h.Name)
		}
	}
	if err != nil {
		return Restored{}, err
	}
	var left deletedVolumes
	if i := p.Instance; i.ID == "" {
		left, err = c.findDeleted(ctx, h)
	} else {
		var spec crdt.Spec
		_, spec, err = c.loadSpec(ctx, i)
		left.LeftVolumes = api.LeftVolumes{ID: pending.ID, Pack: i.Pack, Secrets: spec.HeldFor}
	}
	if err != nil {
		return Restored{}, err
	}
	p.deleted, p.Source = &left, backup.Manifest{Pack: left.Pack, Replicas: 1, Settings: &backup.Settings{SecretNames: left.Secrets}}
	if err := c.planNewInstance(ctx, p); err != nil {
		return Restored{}, err
	}
	if known, err := c.carryOutRestores(ctx, left.node); err != nil {
		return Restored{}, err
	} else if !known && len(to.Secrets) == 0 && c.isComposeService(ctx, left.Pack) {
		p.HeldFor = []string{crdt.UnknownSecrets} // an older node does not record the names
	} else if !known && len(to.Secrets) == 0 {
		progress.Note(ctx, KindSecrets, "%s is a new instance, so its app starts without secrets, such as passwords\n"+
			"hint: to set one, also while this command waits: form secret set %[1]s KEY (add --env for a variable), then form manage restart %[1]s", p.Name)
	}
	return c.ApplyRestore(ctx, p)
}

func (c *Client) isComposeService(ctx context.Context, pack string) (is bool) {
	_ = c.WithStore(ctx, func(s *store.Store) error { // the ship that follows reports a broken store
		root := c.findRoot(ctx, s, pack)
		is = root != nil && root.Run.Project != ""
		return nil
	})
	return is
}

// surveyDeleted asks the live nodes for volumes of the user's deleted instances, newest first.
func (c *Client) surveyDeleted(ctx context.Context) ([]deletedVolumes, error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	ask, cancel := context.WithTimeout(ctx, SurveyTimeout)
	defer cancel()
	var mu sync.Mutex
	var out []deletedVolumes
	var g errgroup.Group
	g.SetLimit(16)
	for _, n := range nodes {
		if n.Live != "alive" {
			continue
		}
		g.Go(func() error {
			var list []api.LeftVolumes
			node, err := c.APIOf(ask, n.Key)
			if err == nil {
				list, err = node.LeftVolumes(ask)
			}
			if err != nil { // it keeps the volumes until it is back, or is too old to keep any
				c.cfg.Logger.Debug("cannot list the volumes of deleted instances", "node", n.Key, "err", err)
			}
			mu.Lock()
			defer mu.Unlock()
			for _, v := range list {
				out = append(out, deletedVolumes{n.Key, v})
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	slices.SortFunc(out, func(x, y deletedVolumes) int { return -compareTimes(x.Since, y.Since) })
	return out, ctx.Err()
}

// shutdownWait is a little longer than a VM may take to shut down.
const shutdownWait = 130 * time.Second

// ownedVolumes reports whether h names the instance that had these volumes.
func (h Ref) ownedVolumes(v deletedVolumes) bool {
	return (v.Name == h.Name || v.instanceID() == h.Name) && (h.Slot < 0 || v.Slot == h.Slot)
}

func (v deletedVolumes) instanceID() string { return v.ID[:max(strings.LastIndexByte(v.ID, '-'), 0)] }

// findDeleted finds the volumes of the deleted instance h.
func (c *Client) findDeleted(ctx context.Context, h Ref) (found deletedVolumes, err error) {
	step := progress.Start(ctx, KindRestore, "looking for the volumes of "+h.Name)
	defer step.Done()
	var all []deletedVolumes
	explain := sync.OnceFunc(func() {
		step.State(fmt.Sprintf("no node has volumes of %s yet; waiting up to %s, in case its VM is still shutting down", h.Name, shutdownWait))
	})
	// Right after the deletion, the VM may still be shutting down. No event tells when it has.
	err = c.Watch(ctx, "", func(w *Waiting) (done bool, err error) {
		all, err = c.surveyDeleted(ctx)
		w.checkAgainAt(time.Now().Add(confirmPause))
		if done = w.Passed(w.Begun, shutdownWait) || slices.ContainsFunc(all, h.ownedVolumes); !done && err == nil {
			explain()
		}
		return done, err
	})
	if err != nil {
		return found, err
	}
	var others []string
	for n, v := range all {
		if h.ownedVolumes(v) {
			for _, older := range all[n+1:] {
				if id := older.instanceID(); h.ownedVolumes(older) && id != v.instanceID() {
					progress.Warn(ctx, KindRestore, "an earlier %s, deleted at %s, also left volumes (%s)\nhint: to restore those: form restore --deleted %s --name %[1]s-old",
						older.Name, phrase.Time(older.Since), phrase.Bytes(older.Used), id)
				}
			}
			if v.Pack == "" {
				return found, usererr.Errorf(api.ExitFailed, "the pack of %s is unknown", h.Name)
			}
			if v.Since != nil {
				progress.Note(ctx, KindRestore, "using the volumes of %s, deleted at %s; for another instance of this name, pass its ID and --name", v.ID, v.Since.Format(time.RFC3339))
			}
			return v, nil
		}
		others = append(others, fmt.Sprintf("%s/%d on %s", v.Name, v.Slot, c.NodeName(ctx, v.node)))
	}
	e := usererr.Errorf(api.ExitNotFound, "no reachable node has volumes of a deleted instance %s", h.Name)
	if len(others) > 0 {
		e = e.Hint("the nodes have volumes of these deleted instances: %s", strings.Join(others[:min(len(others), 10)], ", "))
	}
	return found, e.Hint("if you have a backup, pass its file to form restore instead")
}
