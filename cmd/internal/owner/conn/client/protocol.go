package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/codes"
)

// ErrOutdated means that a node is too old for a request.
var ErrOutdated = codes.Unsupported.Wrap(errors.New("the node runs an older version of formd"))

// UpgradeStep tells how a node gets this version.
var UpgradeStep = advice.Textf("upgrade your servers with {form node upgrade}, or install the new package on each")

// NodeVersionText names a node and its version, as in "berlin (version bac285a6)".
func (c *Client) NodeVersionText(ctx context.Context, n api.Node) string {
	return fmt.Sprintf("%s (version %.40s)", c.NodeName(ctx, n.Key), cmp.Or(clip.Printable(n.Version), "unknown"))
}

// RequireFloor fails for a node that is too old to talk to. The error wraps ErrOutdated.
func (c *Client) RequireFloor(ctx context.Context, n api.Node) error {
	if n.Protocol() >= nodelabel.ProtocolFloor {
		return nil
	}
	e := usererr.Errorf(api.ExitFailed, "node %s is too old for this form, which needs version bac285a6 or later", c.NodeVersionText(ctx, n))
	e.Err = ErrOutdated
	return e.Hint("%s", UpgradeStep).Hint("to keep the apps running, first upgrade all nodes to version bac285a6; to see their versions: {form node ls}")
}

// checkEntryFloor is RequireFloor for the connected node. If that node does not describe itself, the caller's own
// request reports why.
func (c *Client) checkEntryFloor(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, HostTimeout)
	defer cancel()
	self, err := c.API().Node(ctx)
	if err != nil {
		c.cfg.Logger.Debug("cannot read the protocol number of the connected node", "err", err)
		return nil
	}
	return c.RequireFloor(ctx, self.Node)
}

// APIAboveFloor is APIOf for a node that has answered a first request, and passes RequireFloor.
func (c *Client) APIAboveFloor(ctx context.Context, node stmt.Key) (*api.Client, error) {
	n, err := c.APIOf(ctx, node)
	if err != nil {
		return nil, err
	}
	self, err := n.Node(ctx)
	if err != nil {
		return nil, err
	}
	return n, c.RequireFloor(ctx, self.Node)
}
