package client

import (
	"context"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// catchUpTime is how long a wait gives another node to learn what this client has told the silent one.
const catchUpTime = 10 * time.Second

// WatchOnAnyNode is Watch for one instance. If the connected node falls silent, it goes on at another, as soon as that
// knows this client's last change of the instance.
func (c *Client) WatchOnAnyNode(ctx context.Context, id string, check func(*Waiting) (done bool, err error)) error {
	return c.Watch(ctx, id, func(w *Waiting) (bool, error) {
		done, err := check(w)
		if !IsSilence(err) || ctx.Err() != nil || !c.ReplaceSilentEntry(ctx) {
			return done, err
		}
		progress.Note(ctx, KindConnect, "the connected node no longer answers, so form goes on through another")
		if !c.awaitOwnChange(ctx, id) {
			return false, err
		}
		return check(w)
	})
}

// awaitOwnChange reports whether the connected node comes to know an instance as this client has last signed it.
func (c *Client) awaitOwnChange(ctx context.Context, id string) bool {
	stored, _ := c.signed.Load(id)
	signed, _ := stored.(SignedChange)
	ctx, cancel := context.WithTimeout(ctx, catchUpTime)
	defer cancel()
	return c.Watch(ctx, id, func(*Waiting) (bool, error) {
		i, err := c.API().Instance(ctx, id)
		if ExitCode(err) == api.ExitNotFound {
			return false, nil
		}
		return i.Generation >= signed.Generation, err
	}) == nil
}
