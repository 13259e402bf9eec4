package admin

import (
	"context"
	"slices"
	"strings"

	ma "github.com/multiformats/go-multiaddr"
	"github.com/multiformats/go-multiaddr/net"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// PublicQuota is what a public ticket gives each owner unless its maker chooses otherwise.
var PublicQuota = api.Quota{Instances: 4, Replicas: 8, CPUs: 16, Memory: 16 << 30, Disk: 200 << 30}

// InvitePublic makes a ticket to publish, and warns of what newcomers would lack.
func InvitePublic(ctx context.Context, c *client.Client, r api.InviteRequest) (api.Invite, error) {
	r.Public = true
	inv, err := invite(ctx, c, r)
	if err != nil {
		return inv, err
	}
	t, err := stmt.ParseTicket(inv.Ticket)
	if err != nil {
		return inv, err
	}
	if !slices.ContainsFunc(t.Bootstrap, isPublicAddr) {
		progress.Warn(ctx, client.KindMembers, "the ticket has no address on the internet, so only machines that reach this network can join: %s", strings.Join(t.Bootstrap[:min(len(t.Bootstrap), 1)], ""))
	}
	bases, err := c.API().Bases(ctx)
	if err == nil && !slices.ContainsFunc(bases, func(b api.Base) bool { return slices.Contains(t.BasePublishers, b.Publisher) }) {
		progress.Warn(ctx, client.KindMembers, "this node publishes no base, so each newcomer must build one\nhint: {form base build --publish}")
	}
	return inv, nil // the ticket exists, so a failed check is no error
}

func isPublicAddr(addr string) bool {
	a, err := ma.NewMultiaddr(addr)
	return err == nil && manet.IsPublicAddr(a)
}

// PlanLeave checks that the local node can leave its network, and warns about what would be lost. Without
// force, the node must have no replicas and no copies.
func PlanLeave(ctx context.Context, c *client.Client, force bool) (ForgetPlan, error) {
	if !c.IsLocal() {
		return ForgetPlan{}, usererr.Errorf(api.ExitUsage, "form is not connected to a node on this machine").
			Hint("run the command on the node, with sudo if formd runs as root").Hint("or remove the node as its operator: {form node forget NODE}")
	}
	self, err := c.API().Node(ctx)
	if err != nil {
		return ForgetPlan{}, err
	}
	n := self.Node
	if self.HasRoot || self.Network.Open {
		return ForgetPlan{Node: n, Name: c.NodeName(ctx, n.Key)}, nil // the node will refuse, and say why
	}
	if n.Instances+n.Copies > 0 && !force {
		return ForgetPlan{}, usererr.Errorf(api.ExitFailed, "this node still runs or keeps copies of %s", phrase.Count(n.Instances+n.Copies, "replica")).
			Hint("first move them to other nodes: {form node drain --wait}").Hint("to stop them and leave anyway, add --force")
	}
	return PlanForget(ctx, c, ForgetRequest{Node: n.Key.String(), Force: true})
}

// Leave removes the local node from its network permanently. It needs no key.
func Leave(ctx context.Context, c *client.Client, p ForgetPlan) (api.Forgotten, error) {
	return c.API().Forget(ctx, p.Node.Key, api.ForgetRequest{Leave: true})
}
