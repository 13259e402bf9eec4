package swarm

import (
	"context"
	"fmt"
	"time"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
)

// introduceOwner proves to the local daemon, over its socket, that this user has the owner's key.
// The daemon then treats the owner as its operator and admits it if it can, so that the following
// libp2p connection is accepted. Older daemons reject the statement, as does one that cannot admit
// the owner. That is not an error here: the daemon decides when the owner connects.
func (c *Conn) introduceOwner(ctx context.Context, id stmt.NetworkID, node stmt.Key) error {
	key, err := c.key()
	if err != nil {
		return &KeyError{err}
	}
	owner := stmt.KeyOf(key)
	if !c.cfg.Owner.IsZero() && c.cfg.Owner != owner {
		return nil // a device cannot be an operator
	}
	raw, err := stmt.SignSession(key, id, stmt.SessionBody{Client: owner, Server: node, Expires: time.Now().Add(time.Minute).Unix()})
	if err != nil {
		return fmt.Errorf("sign session: %w", err)
	}
	if _, err := c.local.Submit(ctx, [][]byte{raw}); err != nil {
		if ctx.Err() != nil || api.ExitCode(err) == api.ExitUnreachable || codes.Of(err) == codes.LimitedKey {
			return err
		}
		c.cfg.Logger.Debug("the local formd does not know this owner", "owner", owner, "err", err)
	}
	return nil
}
