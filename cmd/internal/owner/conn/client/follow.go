package client

import (
	"context"
	"errors"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p"
)

// FollowPause is the time between two attempts to follow a node.
const FollowPause = time.Second

// Follower gives a Client to a function that follows the swarm. A Redialer is one. So is a Client, which stays with its node.
type Follower interface {
	UseUntilLost(context.Context, func(context.Context, *Client) error) error
}

// UseUntilLost implements [Follower].
func (c *Client) UseUntilLost(ctx context.Context, f func(context.Context, *Client) error) error {
	return f(ctx, c)
}

// KeepFollowing calls follow again whenever its node stops answering, and reports each outage and its end once.
// It returns any other result of follow.
func KeepFollowing(ctx context.Context, swarm Follower, follow func(context.Context, *Client, api.Node) error) error {
	for isLost := false; ; {
		err := swarm.UseUntilLost(ctx, func(ctx context.Context, c *Client) error {
			self, err := c.API().Node(ctx)
			if err != nil {
				return err
			} else if isLost {
				progress.Note(ctx, KindConnect, "form is connected again, to %s", c.NodeName(ctx, self.Node.Key))
			}
			isLost = false
			return follow(ctx, c, self.Node)
		})
		if refusal := refusalIn(err); refusal != nil { // the key was removed
			return refusal
		} else if ctx.Err() != nil || !IsSilence(err) {
			return err
		}
		if !isLost {
			progress.Warn(ctx, KindConnect, "the connection to the node has ended; form keeps trying")
		}
		isLost = true
		if !wakeup.Sleep(ctx, FollowPause) {
			return ctx.Err()
		}
	}
}

// IsSilence reports whether a request has failed because its node gave no answer.
func IsSilence(err error) bool {
	return err != nil && (ExitCode(err) == api.ExitUnreachable || ExitCode(err) == api.ExitTimeout)
}

// refusalIn returns the peer's refusal if that is why a request got no answer, and otherwise nil.
func refusalIn(err error) error {
	if p, ok := errors.AsType[*api.Problem](err); ok {
		err = p.Cause()
	}
	if refusal, ok := errors.AsType[*p2p.RefusedError](err); ok && refusal.ByPeer {
		return refusal
	}
	return nil
}
