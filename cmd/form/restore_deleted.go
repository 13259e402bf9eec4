package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// leftVolumes are volumes of a deleted instance, and the node that has them.
type leftVolumes struct {
	node stmt.Key
	api.LeftVolumes
}

// surveyLeft asks the nodes that answer for volumes of this user's deleted instances, the
// latest first.
func (a *app) surveyLeft(ctx context.Context, c *swarm.Conn, limit time.Duration) ([]leftVolumes, error) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return nil, err
	}
	ask, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var mu sync.Mutex
	var out []leftVolumes
	var g errgroup.Group
	g.SetLimit(16)
	for _, n := range nodes {
		if n.Live != "alive" {
			continue
		}
		g.Go(func() error {
			node, err := c.APIOf(ask, n.Key)
			if err != nil {
				return nil // it may come back, and then has them still
			}
			list, err := node.LeftVolumes(ask)
			if err != nil {
				return nil // an older version has none to give
			}
			mu.Lock()
			defer mu.Unlock()
			for _, v := range list {
				out = append(out, leftVolumes{n.Key, v})
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	slices.SortFunc(out, func(x, y leftVolumes) int { return -compareTimes(x.Since, y.Since) })
	return out, ctx.Err()
}

// runRestoreDeleted ships the pack of a deleted instance again, and gives it the volumes.
func (a *app) runRestoreDeleted(ctx context.Context, arg, name string) error {
	h, err := parseHost(arg)
	if err != nil {
		return err
	}
	if name == "" {
		name = h.name
	}
	by := filler{command: commandLine("form", "restore", "--deleted", arg)}
	if name != h.name {
		by.command = commandLine("form", "restore", "--deleted", arg, "--name", name)
	}
	ship := shipOptions{name: name}
	pack, err := a.interrupted(ctx, name, &by)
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
	return a.withWhole(ctx, name, func(c *swarm.Conn, i api.Instance) error {
		if err := mustWait(i); err != nil {
			return err
		}
		short, cancel := unbroken(ctx)
		defer cancel()
		where := ""
		for _, r := range i.Replicas {
			if err := a.checkpoint(short, c, i, r, api.CheckpointRequest{Verb: api.CheckpointInherit, Name: by.source}); err != nil {
				return err
			}
			where = a.node(r.Node)
		}
		err := a.sign(short, c, i, func(s *crdt.Spec) {
			fillVolumes(s)
			s.Operators = nil // the volumes hold it there
		})
		if err != nil {
			return cli.Errorf(a.codeOf(err), "start %s with its volumes: %w", i.Name, err).Hint("run the same command again")
		}
		if isService, err := a.isComposeService(ctx, c, i.Pack); isService || err != nil {
			if isService {
				a.p.Note("its variables and secrets were deleted with it; form up gives them back")
			}
			return errors.Join(a.changed(i, "back, with its volumes on "+where), err)
		}
		if err = a.waitFor(ctx, c, i.ID, i.Pack, true); a.goesOn(ctx, i, err) {
			return err
		}
		return errors.Join(a.changed(i, "back, with its volumes on "+where), err)
	})
}

func (a *app) isComposeService(ctx context.Context, c *swarm.Conn, pack string) (is bool, err error) {
	err = a.withStore(ctx, func(s *store.Store) error {
		root := a.findRoot(ctx, c, s, pack)
		is = root != nil && root.Run.Project != ""
		return nil
	})
	return is, err
}

// interrupted returns the pack of an instance that the same command has shipped, and that
// still waits for its volumes; empty: there is none. It completes by.
func (a *app) interrupted(ctx context.Context, name string, by *filler) (pack string, err error) {
	c, err := a.connect(ctx, nil)
	if err != nil {
		return "", err
	}
	defer closing(c, &err)
	i, _, err := a.find(ctx, c, host{name: name, slot: -1})
	if err != nil {
		if a.codeOf(err) == api.ExitNotFound {
			err = nil
		}
		return "", err
	}
	if f, waits := fillerOf(i); waits && f.command == by.command && f.source != "" {
		*by = f
		return i.Pack, nil
	}
	return "", nil // findDeleted says that the name is taken
}

// lastMinutes is how long a machine may take to end, and a little more.
const lastMinutes = 130 * time.Second

// left says whether h means the instance that had these volumes.
func (h host) left(v leftVolumes) bool {
	id := v.ID[:strings.LastIndexByte(v.ID, '-')]
	return (v.Name == h.name || id == h.name) && (h.slot < 0 || v.Slot == h.slot)
}

// findDeleted finds the volumes that h means. There must be no instance of the new name.
func (a *app) findDeleted(ctx context.Context, h host, name string) (found leftVolumes, err error) {
	c, err := a.connect(ctx, nil)
	if err != nil {
		return found, err
	}
	defer closing(c, &err)
	if _, _, err := a.find(ctx, c, host{name: name, slot: -1}); err == nil {
		return found, cli.Errorf(api.ExitUsage, "there is an instance %s already", name).
			Hint("if a restore of it was interrupted, the nodes have finished it: form status %s", name).
			Hint("another name for the old one: form restore --deleted %s --name NEW", h.name)
	} else if a.codeOf(err) != api.ExitNotFound {
		return found, err
	}
	task := a.p.Start("looking for the volumes of " + h.name)
	defer task.Done()
	var all []leftVolumes
	began := time.Now()
	// Right after the deletion its machine may still be ending: a database takes its time.
	err = poll(ctx, func() (done bool, err error) {
		all, err = a.surveyLeft(ctx, c, surveyTime)
		return time.Since(began) > lastMinutes || slices.ContainsFunc(all, h.left), err
	})
	if err != nil {
		return found, err
	}
	var others []string
	for _, v := range all {
		if h.left(v) {
			if v.Pack == "" {
				return found, cli.Errorf(api.ExitFailed, "the pack of %s is not known", h.name)
			}
			if v.Since != nil {
				a.p.Note("taking the volumes of %s, deleted at %s; for another instance of this name, give its ID and --name", v.ID, v.Since.Format(time.RFC3339))
			}
			return v, nil
		}
		others = append(others, fmt.Sprintf("%s/%d on %s", v.Name, v.Slot, a.node(v.node)))
	}
	e := cli.Errorf(api.ExitNotFound, "no node that answers has volumes of a deleted instance %s", h.name)
	if len(others) > 0 {
		e = e.Hint("there are those of %s", strings.Join(others[:min(len(others), 10)], ", "))
	}
	return found, e.Hint("a backup needs no node: form restore FILE")
}
