package hosting

import (
	"context"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
)

// ForOtherOwner returns the caller's default hosts in words that mean the same for another owner. It
// fails unless one of those hosts is alive and accepts that owner's instances.
func ForOtherOwner(ctx context.Context, c *client.Client, other stmt.Key) (client.Hosts, error) {
	choice, err := Resolve(ctx, c, c.Config().Hosts, nil, nil)
	if err != nil {
		return nil, err
	}
	list, err := Load(ctx, c, crdt.Spec{Owner: other, Operators: choice.Keys})
	if err != nil {
		return nil, err
	}
	accepts := func(n api.Node) bool { return n.Live != "dead" && !n.Draining && plan.Welcomes(n.Labels, &list.Spec) }
	if !slices.ContainsFunc(list.Allowed(), accepts) {
		which := "no node"
		if len(choice.Keys) > 0 {
			which = "none of your kit's hosts"
		}
		return nil, usererr.Errorf(api.ExitNotAllowed, "%s runs the instances of another owner", which).
			Hint("on a node that should run them, %s, then run: %s", AcceptMembers, RestartFormd)
	}
	if choice.IsAny {
		return client.Hosts{client.AnyHost}, nil
	}
	return lists.Map(choice.Keys, stmt.Key.String), nil
}

// The two steps by which an operator makes a node accept members.
const (
	AcceptMembers = `set accept = ["members"] in /etc/formd/formd.toml`
	RestartFormd  = "sudo systemctl restart formd"
)
