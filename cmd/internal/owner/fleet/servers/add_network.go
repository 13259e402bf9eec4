package servers

import (
	"context"
	"crypto/ed25519"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
)

// ticketLifetime is how long a new node may take to reach another one.
const ticketLifetime = 30 * time.Minute

// membership is the part of a plan that concerns the network.
type membership struct {
	owner stmt.Key           // zero until the kit has a key
	root  ed25519.PrivateKey // derived from the owner's key, also if the network has another
	// network has the addresses that the kit knows, and the kit's invite if it has one.
	network stmt.Ticket
	swarm   *client.Client // nil if no node answers
	others  int            // live nodes besides the server's

	founds    bool // the network does not exist yet
	adopts    bool // the kit has no network yet
	isNew     bool // the server gets a new node
	setsAside bool // its present node must make room
	// invite returns the ticket for the server. It is nil if the node needs none.
	invite func(context.Context) (stmt.Ticket, error)
}

func (m *membership) isFounder() bool {
	return m.founds || m.root != nil && stmt.KeyOf(m.root) == m.network.Root
}

// loadKey does nothing if the kit has no key yet.
func (m *membership) loadKey(kit Kit) error {
	key, err := kit.Key()
	if key == nil {
		return err
	}
	m.owner = stmt.KeyOf(key)
	if m.root, err = rootkey.Derive(key); err == nil && m.founds {
		m.network.Root = stmt.KeyOf(m.root)
	}
	return err
}

func (p *AddPlan) planNetwork(ctx context.Context) error {
	if err := p.loadKey(p.laptop.Kit); err != nil {
		return err
	}
	if err := p.chooseNetwork(ctx); err != nil {
		return err
	}
	isLive, err := p.judgeNode(ctx)
	if err != nil {
		return err
	}
	// A member that is not connected gets a ticket too, for its addresses.
	if p.isNew || p.server.node.awaitsAdmission || p.others > 0 && !isLive {
		if p.invite, err = p.chooseInvite(ctx); err != nil && p.isNew {
			return err
		}
	}
	switch short := p.network.Network().Short(); {
	case p.founds:
		p.addStep("found a network, whose root key is derived from your key")
		if !p.owner.IsZero() {
			progress.Note(ctx, KindServer, "the kit has no network, so %s founds one; if this key has nodes already, also run {form node add} for one of them", p.host())
		}
	case p.isNew:
		p.addStep("join network %s", short)
	case p.adopts:
		p.addStep("make network %s, which your key has founded, that of the kit", short)
	}
	if !p.isNew && !p.server.has("active") {
		p.addStep("start the node")
	}
	return nil
}

// chooseNetwork takes the kit's network, else that of the given ticket, else the server's if the kit's key has
// founded it. Otherwise it plans a new one.
func (p *AddPlan) chooseNetwork(ctx context.Context) error {
	own, exists, err := p.laptop.Kit.Network()
	if err != nil {
		return err
	}
	given, node := p.request.Ticket, p.server.node
	switch p.adopts = !exists; {
	case exists:
		if err := p.findKitNetwork(ctx, own); err != nil {
			return err
		}
		if given != nil && given.Network() != p.network.Network() {
			return usererr.Errorf(api.ExitUsage, "--join-file has a ticket of network %s, and the kit is in network %s",
				given.Network().Short(), p.network.Network().Short()).
				Hint("for another network, use another kit: --config FOLDER")
		}
	case given != nil:
		p.network = *given
		if _, err := given.Join(given.Root, stmt.RoleOwner, time.Now()); err != nil && !given.Root.IsZero() && !p.isFounder() {
			return usererr.Errorf(api.ExitNotAllowed, "the kit is in no network, and the ticket in --join-file does not admit its key").
				Hint("ask for a ticket that admits nodes and owners: {form member invite --role node,owner}")
		}
	case node != nil && !node.isLeaving && p.root != nil && node.network.Root == stmt.KeyOf(p.root):
		p.network = node.network
	default:
		p.founds, p.network = true, stmt.Ticket{Name: rootkey.NetworkName, Settings: avoidAddresses(p.settings.Settings(), p.server.addresses())}
		return p.loadKey(p.laptop.Kit)
	}
	return nil
}

// findKitNetwork connects to the kit's network. own is the kit's ticket, or nil.
func (p *AddPlan) findKitNetwork(ctx context.Context, own *stmt.Ticket) (err error) {
	if own != nil {
		if p.network = *own; p.owner.IsZero() { // connecting needs a key
			return nil
		}
	}
	p.swarm, err = p.laptop.Kit.Dial(ctx, nil)
	switch {
	case err != nil && own != nil && p.isFounder() && isUnreachable(ctx, err):
		return nil // this server may be the node that is down, or replace it
	case err != nil:
		return err
	}
	live, err := admin.AddressTicket(ctx, p.swarm)
	if own == nil {
		p.network = live
	} else if err == nil && live.Network() != own.Network() {
		return usererr.Errorf(api.ExitUsage, "the kit's ticket is for network %s, but form connects to a node of network %s",
			own.Network().Short(), live.Network().Short()).
			Hint("unset FORM_API and FORM_PEER, or name a node of the ticket's network with --peer")
	}
	p.network.Bootstrap = mergeAddrs(live.Bootstrap, p.network.Bootstrap)
	return err
}

// judgeNode decides what becomes of the server's present node, and reports whether the network finds it alive.
func (p *AddPlan) judgeNode(ctx context.Context) (isLive bool, err error) {
	node := p.server.node
	var nodes []api.Node
	if p.swarm != nil {
		if nodes, err = p.swarm.API().Nodes(ctx); err != nil {
			return false, err
		}
	}
	for _, n := range nodes {
		if isOwn := node != nil && n.Key == node.key; n.Live == "alive" && isOwn {
			isLive = true
		} else if n.Live == "alive" {
			p.others++
		}
	}
	switch p.isNew = true; {
	case node == nil:
	case node.isLeaving:
		p.addStep("move the files of the former node to a folder in %s", p.settings.Data)
	case !p.founds && node.network.Network() == p.network.Network():
		if p.isNew = false; p.swarm != nil && !node.key.IsZero() {
			p.isNew, err = admin.IsRemoved(ctx, p.swarm, node.key)
		}
		if p.setsAside = p.isNew; p.setsAside {
			p.addStep("move the files of the removed node to a folder in %s", p.settings.Data)
		}
	case node.isUnused:
		p.addStep("give up the node's own network, in which nothing runs, and move its keys to a folder in %s", p.settings.Data)
	case p.request.Replace:
		p.setsAside, p.StopsVMs = true, true
		p.addStep("stop the node of network %s and its VMs, and move its keys and disks to a folder in %s", node.network.Network().Short(), p.settings.Data)
	default:
		return false, p.explainOtherNetwork()
	}
	return isLive, err
}

func (p *AddPlan) explainOtherNetwork() error {
	node := p.server.node
	e := refuse(p.host(), "has a node of another network (%s)", node.network.Network().Short())
	switch {
	case p.adopts && node.hasRootKey:
		e.Hint("to use that network, get a ticket with: %s sudo {form member invite}; then pass it to {form kit init --ticket}", p.request.Target.LoginCommand())
	case p.adopts:
		e.Hint("if you have founded that network, restore your key from its recovery words, and repeat the command: {form kit init --key import --words-file -}")
	}
	return e.Hint("to move its apps away first, run {form node rm} with a kit of that network").
		Hint("to stop its VMs and make the server a new node, add --replace; its keys and disks stay on the server")
}

// chooseInvite finds a way to admit the node.
func (p *AddPlan) chooseInvite(ctx context.Context) (func(context.Context) (stmt.Ticket, error), error) {
	passOn := func(t stmt.Ticket) func(context.Context) (stmt.Ticket, error) {
		t.Bootstrap = mergeAddrs(p.network.Bootstrap, t.Bootstrap)
		return func(context.Context) (stmt.Ticket, error) { return t, nil }
	}
	if given := p.request.Ticket; given != nil {
		if _, err := given.Join(given.Root, stmt.RoleNode, time.Now()); err != nil && !given.Root.IsZero() {
			return nil, usererr.Errorf(api.ExitNotAllowed, "the ticket in --join-file does not admit a node: %w", err).
				Hint("ask for a new one: {form member invite --role node}")
		}
		return passOn(*given), nil
	}
	if p.isFounder() {
		return func(context.Context) (stmt.Ticket, error) {
			t := p.network
			t.Operators, t.Bootstrap = nil, slices.DeleteFunc(slices.Clone(t.Bootstrap), p.isServersAddr)
			return rootkey.WithInvite(t, p.root, stmt.InviteBody{Roles: []stmt.Role{stmt.RoleNode}, Expires: time.Now().Add(ticketLifetime).Unix(), Limit: 1})
		}, nil
	}
	if p.swarm != nil && p.swarm.IsLocal() {
		if self, err := p.swarm.API().Node(ctx); err != nil {
			return nil, err
		} else if self.HasRoot {
			return p.inviteByLocalNode, nil
		}
	}
	if _, err := p.network.Join(p.network.Root, stmt.RoleNode, time.Now()); err == nil || p.network.Root.IsZero() {
		return passOn(p.network), nil
	}
	return nil, usererr.Errorf(api.ExitNotAllowed, "your key is only a member of network %s, and its ticket admits no node; nothing was changed",
		p.network.Network().Short()).
		Hint("ask the holder of the root key for a ticket: {form member invite --role node}").
		Hint("save it to a file, and run: {form node add %s --join-file FILE}", p.request.Target).
		Hint("or found a network of your own with another kit: --config FOLDER")
}

// isServersAddr reports whether an address leads to the server itself, where an earlier node may have been.
func (p *AddPlan) isServersAddr(multiaddr string) bool {
	ip, _ := splitAddr(multiaddr)
	return p.server.node != nil && isAddrOf(multiaddr, p.server.node.key) || p.swarm == nil && slices.Contains(p.bySSH, ip)
}

func (p *AddPlan) inviteByLocalNode(ctx context.Context) (stmt.Ticket, error) {
	inv, err := p.swarm.API().Invite(ctx, api.InviteRequest{Roles: []string{string(stmt.RoleNode)}, Seconds: int64(ticketLifetime / time.Second)})
	if err != nil {
		return stmt.Ticket{}, err
	}
	return stmt.ParseTicket(inv.Ticket)
}
