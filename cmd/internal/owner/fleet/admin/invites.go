package admin

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	ma "github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// invite returns a ticket. The founder signs it, and any other caller asks the node at its socket.
func invite(ctx context.Context, c *client.Client, r api.InviteRequest) (api.Invite, error) {
	f, err := AsFounder(ctx, c)
	if err != nil {
		return api.Invite{}, err
	} else if f == nil {
		return c.API().Invite(ctx, r)
	}
	roles, err := rootkey.CheckInvite(r)
	if err != nil {
		return api.Invite{}, err
	}
	t, err := AddressTicket(ctx, c)
	if err != nil {
		return api.Invite{}, err
	}
	if r.Public {
		if err := f.makePublic(ctx, r); err != nil {
			return api.Invite{}, err
		}
	}
	body := rootkey.NewInviteBody(r, roles, time.Now())
	t.Operators = r.Operators
	if t, err = rootkey.WithInvite(t, f.root, body); err != nil {
		return api.Invite{}, err
	}
	if log := inviteLog(c, t.Network()); log != nil {
		if err := os.MkdirAll(c.Config().InvitesDir, 0o700); err != nil {
			return api.Invite{}, err
		}
		if err := log.Add(t.Invite); err != nil {
			return api.Invite{}, err
		}
	}
	return api.Invite{Ticket: t.String(), Expires: time.Unix(body.Expires, 0).UTC(), Budget: body.Budget, Limit: int(body.Limit)}, nil
}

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
		progress.Warn(ctx, client.KindMembers, "the ticket has no address on the internet, so only machines that reach this network can join: %s",
			strings.Join(t.Bootstrap[:min(len(t.Bootstrap), 1)], ""))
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

func (f *Founder) makePublic(ctx context.Context, r api.InviteRequest) error {
	nodes, err := f.c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	var older []string
	for _, n := range nodes {
		if nodelabel.IsBelowFloor(n.Labels) {
			older = append(older, f.c.NodeName(ctx, n.Key))
		}
	}
	return f.change(ctx, f.network.Root, func(rules rootkey.Rules) error { return rules.MakePublic(ctx, r, strings.Join(older, ", ")) })
}

// AddressTicket returns a ticket without an invite. It has the addresses at which the caller reaches nodes,
// then those that live nodes publish. Public members are left out, because a newcomer trusts the node that
// it connects to.
func AddressTicket(ctx context.Context, c *client.Client) (t stmt.Ticket, err error) {
	self, err := c.API().Node(ctx)
	if err != nil {
		return t, err
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return t, err
	}
	members, err := c.API().Members(ctx)
	if err != nil && client.Code(err) != codes.NoEndpoint { // the connected node may be below the floor, and lack the route
		return t, err
	}
	t = stmt.Ticket{Name: self.Network.Name, Root: self.Network.Root}
	if _, t.Settings, err = c.NetworkSettings(ctx); err != nil {
		return t, err
	} else if t.Settings == (stmt.Settings{}).Full() {
		t.Settings = stmt.Settings{}
	}
	nodes = slices.DeleteFunc(nodes, func(n api.Node) bool {
		return n.Live == "dead" || slices.ContainsFunc(members, func(m api.Member) bool { return m.Key == n.Key && m.Budget > 0 })
	})
	add := func(addr string) {
		if len(t.Bootstrap) < stmt.MaxBootstrap && !slices.Contains(t.Bootstrap, addr) {
			t.Bootstrap = append(t.Bootstrap, addr)
		}
	}
	for _, addr := range c.Config().Route.Peers {
		if slices.ContainsFunc(nodes, func(n api.Node) bool { return strings.HasSuffix(addr, "/p2p/"+n.Key.String()) }) {
			add(addr)
		}
	}
	const perNode = 3
	for round := range perNode {
		for _, n := range nodes {
			if addrs := orderForTicket(n.Addrs); round < len(addrs) {
				add(addrs[round])
			}
		}
	}
	if own := c.Ticket(); own != nil {
		t.BasePublishers = own.BasePublishers
	}
	return t, nil
}

// inviteLog returns nil if the client records no invites.
func inviteLog(c *client.Client, network stmt.NetworkID) *rootkey.InviteLog {
	if c.Config().InvitesDir == "" {
		return nil
	}
	return &rootkey.InviteLog{Path: filepath.Join(c.Config().InvitesDir, network.String()+".json")}
}

// Invites lists the invites that the connected node knows, and the unused ones that the caller has signed.
func Invites(ctx context.Context, c *client.Client) ([]api.InviteInfo, error) {
	list, err := c.API().Invites(ctx)
	if err != nil {
		return nil, err
	}
	network, err := c.Network(ctx)
	if err != nil {
		return nil, err
	}
	signed, err := inviteLog(c, network).List()
	for _, b := range signed {
		at := slices.IndexFunc(list, func(i api.InviteInfo) bool { return i.Invite == b.Invite })
		if at < 0 {
			at, list = len(list), append(list, api.InviteInfo{Invite: b.Invite, Members: []stmt.Key{}})
		}
		i := &list[at]
		i.Expires, i.Quota, i.Public, i.Limit = new(time.Unix(b.Expires, 0).UTC()), api.Quota(b.Quota), b.Public, int(b.Limit)
		i.Roles = lists.Map(b.Roles, func(role stmt.Role) string { return string(role) })
	}
	slices.SortFunc(list, func(a, b api.InviteInfo) int { return a.Invite.Compare(b.Invite) })
	return list, err
}

// orderForTicket puts one address of each IP first, because a newcomer may share only one network with a node.
// A node lists its most widely reachable addresses first.
func orderForTicket(addrs []string) []string {
	var first, further []string
	seen := map[string]bool{}
	for _, a := range addrs {
		switch parts := strings.Split(a, "/"); {
		case len(parts) < 3 || len(a) >= 200 || client.IsLoopback(a) && !client.IsLoopback(addrs[0]):
		case seen[parts[2]]:
			further = append(further, a)
		default:
			first, seen[parts[2]] = append(first, a), true
		}
	}
	return append(first, further...)
}

// NoteClosedNodes names the nodes that would refuse the apps of a newly invited owner.
func NoteClosedNodes(ctx context.Context, c *client.Client) {
	nodes, err := c.API().Nodes(ctx)
	if err != nil { // the ticket is made, and must not be lost for a note
		c.Logger().Debug("cannot list the nodes", "err", err)
	}
	closed := lists.Filter(nodes, func(n api.Node) bool { return n.Memory > 0 && !nodelabel.Welcomes(n.Labels, &appspec.Spec{}) })
	if len(closed) > 0 {
		progress.Note(ctx, client.KindHosts, "the apps of an owner who joins with this ticket will not run on %s\n"+
			"hint: to allow them, set accept = [\"members\"] in formd.toml there",
			lists.Join(closed, ", ", func(n api.Node) string { return c.NodeName(ctx, n.Key) }))
	}
}
