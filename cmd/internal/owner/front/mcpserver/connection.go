package mcpserver

import (
	"context"
	"errors"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/wakeup"
)

// retryPause gives the Redialer time to notice that its node is gone.
const retryPause = 200 * time.Millisecond

// isUnanswered reports whether a node has not answered. A dial to a dead node may time out long before ctx ends.
func isUnanswered(ctx context.Context, err error) bool {
	code := client.ExitCode(err)
	_, isWait := errors.AsType[*usererr.Error](err)
	return code == api.ExitUnreachable || code == api.ExitTimeout && !isWait && ctx.Err() == nil
}

// awaitNode returns once a node answers. If the connected node has died, that is another one.
func (s *Server) awaitNode(ctx context.Context) error {
	for {
		wasConnected := false
		err := s.cfg.Swarm.UseUntilLost(ctx, func(ctx context.Context, c *client.Client) error {
			wasConnected = true
			_, err := c.API().Health(ctx)
			return err
		})
		if !isUnanswered(ctx, err) {
			return err
		}
		if !wasConnected || !wakeup.Sleep(ctx, retryPause) {
			text, _, _ := client.Explain(err)
			return usererr.Errorf(api.ExitUnreachable, "%s", text).Hint("no node answers; try again later, or tell the person").
				Hint("if all nodes have new addresses, the person can run: %s", s.cfg.AIAgent.initCommand())
		}
	}
}

// connectedToRead turns a function that reads the swarm into a tool's function. It repeats f once if a node stops
// answering.
func connectedToRead[In any](s *Server, f func(context.Context, *client.Client, In) (outcome, error)) func(context.Context, In) (outcome, error) {
	return func(ctx context.Context, in In) (out outcome, err error) {
		for range 2 {
			if err := s.awaitNode(ctx); err != nil {
				return outcome{}, err
			}
			err = s.cfg.Swarm.UseUntilLost(ctx, func(ctx context.Context, c *client.Client) (err error) {
				out, err = f(ctx, c, in)
				return err
			})
			if !isUnanswered(ctx, err) {
				break
			}
		}
		return out, err
	}
}

// connected is connectedToRead for a change. It never repeats f, and lets it go on while the node is only slow.
func connected[In any](s *Server, f func(context.Context, *client.Client, In) (outcome, error)) func(context.Context, In) (outcome, error) {
	return func(ctx context.Context, in In) (out outcome, err error) {
		if err := s.awaitNode(ctx); err != nil {
			return out, err
		}
		err = s.cfg.Swarm.Use(ctx, func(c *client.Client) (err error) {
			out, err = f(ctx, c, in)
			return err
		})
		if isUnanswered(ctx, err) && !errors.Is(err, client.ErrUnchanged) {
			text, hints, _ := client.Explain(err)
			err = &usererr.Error{Code: api.ExitUnreachable, Text: text, Hints: append([]advice.Text{advice.Plain(hintUncertain)}, hints...), Err: err}
		}
		return out, err
	}
}

const hintUncertain = "the change may have happened; call status before you repeat it"
