package client

import (
	"context"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
)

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
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(time.Second):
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
