package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/internal/wakeup"
)

// LogsRequest selects the lines of a log.
type LogsRequest struct {
	Follow bool // also deliver new lines, until the context ends
	Tail   int  // start with this many of the latest lines; 0 means all
}

// Logs calls line with the output of the replicas that h selects; several says that there is more
// than one. With Follow, the calls for different replicas may overlap.
func (c *Client) Logs(ctx context.Context, i api.Instance, h Ref, o LogsRequest, line func(l api.LogLine, several bool) error) error {
	if err := c.RequireOwner(i); err != nil {
		return err
	}
	list, err := ReachableReplicas(i, h)
	if err != nil { // a replica that has failed permanently still has a log
		list = slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool {
			return r.Phase != "failed" || r.StartedAt == nil || h.Slot >= 0 && r.Slot != h.Slot
		})
	}
	if len(list) == 0 {
		return err
	}
	if h.Slot >= 0 {
		list = list[:1]
	}
	slices.SortFunc(list, func(x, y api.Replica) int { return x.Slot - y.Slot })
	one := func(ctx context.Context, r api.Replica) error {
		if r.Live == "dead" {
			return usererr.Errorf(api.ExitUnreachable, "the log is on node %s, which does not answer", c.NodeName(ctx, r.Node)).
				Hint("start that node again; to check the instance: form status %s", i.Name)
		}
		node, err := c.APIOf(ctx, r.Node)
		if err != nil {
			return err
		}
		opts := api.LogOptions{Slot: r.Slot, Follow: o.Follow, Tail: o.Tail}
		return node.Logs(ctx, i.ID, opts, func(l api.LogLine) error { return line(l, len(list) > 1) })
	}
	if o.Follow {
		g, gctx := errgroup.WithContext(ctx)
		for _, r := range list {
			g.Go(func() error { return one(gctx, r) })
		}
		return g.Wait()
	}
	var errs []error
	for _, r := range list {
		if err := one(ctx, r); err != nil {
			if ctx.Err() != nil {
				return err
			}
			errs = append(errs, fmt.Errorf("%s/%d: %w", i.Name, r.Slot, err))
		}
	}
	if len(errs) == len(list) {
		return errors.Join(errs...)
	}
	for _, err := range errs {
		progress.Warn(ctx, KindSilent, "%v", err)
	}
	return nil
}

// FollowLog calls line with the last tail lines of a slot's log and with each new one, across
// restarts and moves. It returns line's error, or nil when ctx ends.
func (c *Client) FollowLog(ctx context.Context, id string, slot, tail int, line func(api.LogLine) error) error {
	var recent []string
	var lineErr error
	for {
		repeated := recent // a new stream begins with lines that were passed on already
		err := c.streamLog(ctx, id, api.LogOptions{Slot: slot, Follow: true, Tail: tail}, func(l api.LogLine) error {
			if at := slices.Index(repeated, l.Text); at >= 0 {
				repeated = repeated[at+1:]
				return nil
			}
			recent = append(recent, l.Text)
			repeated, recent = nil, recent[max(0, len(recent)-max(tail, 0)):]
			lineErr = line(l)
			return lineErr
		})
		if lineErr != nil {
			return lineErr
		}
		c.cfg.Logger.Debug("log stream ended", "instance", id, "slot", slot, "err", err) // normal at each restart
		if !wakeup.Sleep(ctx, time.Second) {
			return nil
		}
	}
}

// streamLog waits until the slot has a VM, and reads its log.
func (c *Client) streamLog(ctx context.Context, id string, o api.LogOptions, line func(api.LogLine) error) error {
	var running []api.Replica
	_, err := c.Wait(ctx, id, func(_ *Waiting, i api.Instance) (bool, error) {
		var none error
		running, none = ReachableReplicas(i, Ref{Slot: o.Slot})
		return none == nil, nil
	})
	if err != nil {
		return err
	}
	node, err := c.APIOf(ctx, running[0].Node)
	if err != nil {
		return err
	}
	return node.Logs(ctx, id, o, line)
}
