package main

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
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/phrase"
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

// surveyDeleted asks the live nodes for volumes of the user's deleted instances, newest first.
func (a *app) surveyDeleted(ctx context.Context, c *client.Client, limit time.Duration) ([]deletedVolumes, error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	ask, cancel := context.WithTimeout(ctx, limit)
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
			node, err := c.APIOf(ask, n.Key)
			if err != nil {
				return nil // the node keeps the volumes until it is back
			}
			list, err := node.LeftVolumes(ask)
			if err != nil {
				return nil // older versions keep none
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
	slices.SortFunc(out, func(x, y deletedVolumes) int { return -client.CompareTimes(x.Since, y.Since) })
	return out, ctx.Err()
}

// runRestoreDeleted ships the pack of a deleted instance again, and gives it the volumes.
func (a *app) runRestoreDeleted(ctx context.Context, arg, name string) error {
	h, err := client.ParseRef(arg)
	if err != nil {
		return err
	}
	name = cmp.Or(name, h.Name)
	by := pendingRestore{command: phrase.CommandLine("form", "restore", "--deleted", arg)}
	if name != h.Name {
		by.command = phrase.CommandLine("form", "restore", "--deleted", arg, "--name", name)
	}
	ship := shipOptions{name: name}
	pack, err := a.findInterruptedRestore(ctx, name, &by)
	if err != nil {
		return err
	}
	if pack == "" {
		left, err := a.findDeleted(ctx, h, name)
		if err != nil {
			return err
		}
		pack, by.source = left.Pack, left.ID
		ship.replicas, ship.nodes = 1, []stmt.Key{left.node}
	}
	if err := a.shipWithoutVolumes(ctx, pack, ship, by); err != nil {
		return err
	}
	return a.withWholeInstance(ctx, name, func(c *client.Client, i api.Instance) error {
		if err := requirePending(i); err != nil {
			return err
		}
		signCtx, cancel := uninterruptible(ctx)
		defer cancel()
		where := ""
		for _, r := range i.Replicas {
			if err := c.RequestCheckpoint(signCtx, i, r, api.CheckpointRequest{Verb: api.CheckpointInherit, Name: by.source}); err != nil {
				return err
			}
			where = a.nodeName(r.Node)
		}
		err := c.Change(signCtx, i, func(s *crdt.Spec) {
			markVolumesFilled(s)
			s.Operators = nil // the volumes keep the replica on that node
		})
		if err != nil {
			return usererr.Errorf(client.ExitCode(err), "start %s with its volumes: %w", i.Name, err).Hint("run the same command again")
		}
		if isService, err := a.isComposeService(ctx, c, i.Pack); isService || err != nil {
			if isService {
				a.p.Note("its variables and secrets were deleted with it; form up sets them again")
			}
			return errors.Join(a.answerChange(i, "restored, with its volumes on "+where), err)
		}
		a.noteNoSecrets(ctx, c, i)
		if err = c.WaitReady(ctx, i.ID, client.Ready{Pack: i.Pack, All: true}); a.noteRestoreContinues(ctx, i, err) {
			return err
		}
		return errors.Join(a.answerChange(i, "restored, with its volumes on "+where), err)
	})
}

func (a *app) isComposeService(ctx context.Context, c *client.Client, pack string) (is bool, err error) {
	err = a.withStore(ctx, func(s *store.Store) error {
		root := c.FindRoot(ctx, s, pack)
		is = root != nil && root.Run.Project != ""
		return nil
	})
	return is, err
}

// findInterruptedRestore returns the pack of an instance that the same command shipped and that
// still waits for its volumes, or "" if there is none. It fills in by.source.
func (a *app) findInterruptedRestore(ctx context.Context, name string, by *pendingRestore) (pack string, err error) {
	c, err := a.connect(ctx)
	if err != nil {
		return "", err
	}
	i, _, err := c.Find(ctx, client.Ref{Name: name, Slot: -1})
	if err != nil {
		if client.ExitCode(err) == api.ExitNotFound {
			err = nil
		}
		return "", err
	}
	if f, waits := pendingRestoreOf(i); waits && f.command == by.command && f.source != "" {
		*by = f
		return i.Pack, nil
	}
	return "", nil // findDeleted reports that the name is taken
}

// shutdownWait is a little longer than a VM may take to shut down.
const shutdownWait = 130 * time.Second

// ownedVolumes reports whether h names the instance that had these volumes.
func ownedVolumes(h client.Ref, v deletedVolumes) bool {
	id := v.ID[:strings.LastIndexByte(v.ID, '-')]
	return (v.Name == h.Name || id == h.Name) && (h.Slot < 0 || v.Slot == h.Slot)
}

// findDeleted finds the volumes of the deleted instance h. It fails if an instance called name
// exists.
func (a *app) findDeleted(ctx context.Context, h client.Ref, name string) (found deletedVolumes, err error) {
	c, err := a.connect(ctx)
	if err != nil {
		return found, err
	}
	if _, _, err := c.Find(ctx, client.Ref{Name: name, Slot: -1}); err == nil {
		return found, usererr.Errorf(api.ExitUsage, "instance %s already exists", name).
			Hint("if a restore of it was interrupted, the nodes have finished it: form status %s", name).
			Hint("to restore under another name: form restore --deleted %s --name %[1]s-old", h.Name)
	} else if client.ExitCode(err) != api.ExitNotFound {
		return found, err
	}
	task := a.p.Start("looking for the volumes of " + h.Name)
	defer task.Done()
	var all []deletedVolumes
	began := time.Now()
	// Right after the deletion, the VM may still be shutting down; a database can be slow.
	err = poll(ctx, func() (done bool, err error) {
		all, err = a.surveyDeleted(ctx, c, client.SurveyTimeout)
		return time.Since(began) > shutdownWait || slices.ContainsFunc(all, func(v deletedVolumes) bool { return ownedVolumes(h, v) }), err
	})
	if err != nil {
		return found, err
	}
	var others []string
	for _, v := range all {
		if ownedVolumes(h, v) {
			if v.Pack == "" {
				return found, usererr.Errorf(api.ExitFailed, "the pack of %s is unknown", h.Name)
			}
			if v.Since != nil {
				a.p.Note("using the volumes of %s, deleted at %s; for another instance of this name, pass its ID and --name", v.ID, v.Since.Format(time.RFC3339))
			}
			return v, nil
		}
		others = append(others, fmt.Sprintf("%s/%d on %s", v.Name, v.Slot, a.nodeName(v.node)))
	}
	e := usererr.Errorf(api.ExitNotFound, "no reachable node has volumes of a deleted instance %s", h.Name)
	if len(others) > 0 {
		e = e.Hint("the nodes have volumes of these deleted instances: %s", strings.Join(others[:min(len(others), 10)], ", "))
	}
	return found, e.Hint("if you have a backup, pass its file to form restore instead")
}
