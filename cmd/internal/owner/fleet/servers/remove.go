package servers

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/move"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/clip"
)

// verdictLimit is ample time for the nodes to find another one dead, or to stop counting on a removed one.
const verdictLimit = time.Minute

// RemoveRequest asks to take a node out of its network, and to uninstall it.
type RemoveRequest struct {
	Node string // see client.MatchNode; or the server, as it was named to form node add
	// Target is the node's server. If its Host is empty, the book knows the server.
	Target rootshell.Target
	// AcceptLoss allows to lose apps, and data that no other node has.
	AcceptLoss bool
}

// RemovePlan is a request that has been checked. The caller must close it.
type RemovePlan struct {
	Name  string   // of the node, as shown to users
	Steps []string // what Apply would do, in short sentences

	laptop    Laptop
	request   RemoveRequest
	node      api.Node
	isDead    bool
	forgets   bool    // another node can be told
	server    *server // nil if it cannot be reached, or has another node by now
	takeovers []*move.TakeoverPlan

	membership
}

// Removed is a node that has left its network.
type Removed struct {
	Node stmt.Key `json:"node"`
	Name string   `json:"name"`
	// Data is the folder on the server that still has the node's keys and disks. It is empty if the server
	// could not be reached, so that the package is still installed there.
	Data        string   `json:"data"`
	Uninstalled bool     `json:"uninstalled"`
	Steps       []string `json:"steps"`
}

// Close ends the plan's connections.
func (p *RemovePlan) Close() {
	closeClient(p.swarm)
	if p.server != nil {
		p.server.Close()
	}
}

// PlanRemove checks that the caller may remove the node, and that nothing is lost with it.
func (l Laptop) PlanRemove(ctx context.Context, r RemoveRequest) (*RemovePlan, error) {
	p := &RemovePlan{laptop: l, request: r, Steps: []string{}}
	for _, plan := range []func(context.Context) error{p.findNode, p.checkAuthority, p.findServer, p.planMoves} {
		if err := plan(ctx); err != nil {
			p.Close()
			return nil, err
		}
	}
	if p.forgets {
		p.Steps = append(p.Steps, "remove the node from the network permanently")
	}
	if p.server != nil {
		p.Steps = append(p.Steps, fmt.Sprintf("uninstall formation from %s; %s stays", p.server.Target.Host, p.server.cfg.Data))
	}
	return p, nil
}

// findNode looks in the network, and in the book for a node that is gone or is the only one and down.
func (p *RemovePlan) findNode(ctx context.Context) error {
	entries, err := p.laptop.Book.load()
	if err != nil {
		return err
	}
	own, _, err := p.laptop.Kit.Network()
	if err = cmp.Or(err, p.loadKey(p.laptop.Kit)); err != nil {
		return err
	}
	if own != nil {
		p.network = *own
	}
	var nodes []api.Node
	var dialErr error
	if p.swarm, dialErr = p.laptop.Kit.Dial(ctx, nil); dialErr == nil {
		if nodes, err = p.swarm.API().Nodes(ctx); err != nil {
			return err
		}
	}
	p.node, err = client.MatchNode(nodes, p.request.Node)
	if client.ExitCode(err) == api.ExitNotFound {
		p.node, err = matchRemembered(entries, nodes, p.request.Node)
	}
	isOthers := func(addr string) bool { return !isAddrOf(addr, p.node.Key) }
	if dialErr != nil && (err != nil || !isUnreachable(ctx, dialErr) || !p.isFounder() || slices.ContainsFunc(p.network.Bootstrap, isOthers)) {
		return dialErr
	} else if err != nil {
		return err
	}
	if p.request.Target, err = p.laptop.Book.FindServer(p.node.Key, p.request.Target); err != nil {
		return err
	}
	for _, n := range nodes {
		if n.Key != p.node.Key && n.Live != "dead" {
			p.others++
		}
	}
	p.Name = cmp.Or(clip.Printable(p.node.Name), p.node.Key.Short())
	return nil
}

// matchRemembered finds a node by the book's name for it or for its server. A node that is not listed is dead.
func matchRemembered(entries []bookEntry, listed []api.Node, word string) (api.Node, error) {
	var remembered []api.Node
	name := word
	for _, e := range entries {
		n := api.Node{Key: e.Node, Name: e.Name, Live: "dead"}
		if at := slices.IndexFunc(listed, func(n api.Node) bool { return n.Key == e.Node }); at >= 0 {
			n = listed[at]
		}
		remembered = append(remembered, n)
		if word == e.SSH.String() || word == e.SSH.Host {
			if name != word {
				return n, usererr.Errorf(api.ExitUsage, "several nodes were added at %s", word).Hint("name one of them: {form node ls}")
			}
			name = e.Node.String()
		}
	}
	return client.MatchNode(remembered, name)
}

func (p *RemovePlan) checkAuthority(ctx context.Context) error {
	if p.others == 0 {
		return nil
	}
	self, err := p.swarm.API().Node(ctx)
	if err != nil || self.Network.Open {
		return err
	}
	isRemoved, err := admin.IsRemoved(ctx, p.swarm, p.node.Key)
	if err != nil || isRemoved {
		return err
	}
	p.forgets = true
	isFounder := p.root != nil && stmt.KeyOf(p.root) == self.Network.Root
	if isFounder || slices.Contains(p.node.Operators, p.owner) || p.swarm.IsLocal() && self.HasRoot && !p.node.Self {
		return nil
	}
	return usererr.Errorf(api.ExitNotAllowed, "your key has not founded this network, and is not an operator of %s; nothing was changed", p.Name).
		Hint("if the server is yours, first become its operator: {form node add USER@HOST}")
}

// findServer logs in to the node's server, and decides whether the node is dead. A live node needs its server.
func (p *RemovePlan) findServer(ctx context.Context) (err error) {
	absent := error(usererr.Errorf(api.ExitUsage, "this kit does not know the server of %s", p.Name).Hint("name it: {form node rm %s --ssh USER@HOST}", p.Name))
	if p.request.Target.Host != "" {
		absent = p.openServer(ctx)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if p.isDead = p.node.Live == "dead" || p.swarm == nil; !p.isDead && (absent != nil || !p.server.has("running")) {
		if p.isDead, err = p.awaitDeath(ctx); err != nil {
			return err
		} else if !p.isDead {
			return cmp.Or(absent,
				error(refuse(p.Name, "answers, but its formd on %s does not run", p.request.Target.Host).Hint("another host may have a copy of its key: {form doctor}")))
		}
	}
	if absent != nil && client.ExitCode(absent) == api.ExitNotAllowed { // the server is there, so do not leave it half removed
		return absent
	} else if absent != nil {
		text, _, _ := client.Explain(absent)
		progress.Warn(ctx, KindServer, "nothing is uninstalled: %s\nhint: if the server comes back, run there: sudo apt purge formation", text)
	}
	return nil
}

func (p *RemovePlan) openServer(ctx context.Context) error {
	s, err := p.laptop.open(ctx, p.request.Target)
	if err != nil {
		return err
	}
	key, err := s.identifyNode(ctx)
	switch host := p.request.Target.Host; {
	case err != nil:
	case key != p.node.Key:
		err = usererr.Errorf(api.ExitNotFound, "%s is not the server of %s", host, p.Name).Hint("name the right one: {form node rm %s --ssh USER@HOST}", p.Name)
	case s.has("own-unit") || s.has("by-hand"):
		err = refuse(host, "runs a formd that is not from the package").Hint("on the server: {form node drain}, then {form node leave}")
	}
	if err != nil {
		s.Close()
		return err
	}
	p.server = s
	return nil
}

// identifyNode returns the key of the server's node, or zero.
func (s *server) identifyNode(ctx context.Context) (_ stmt.Key, err error) {
	if err = s.loadSettings(); err == nil {
		err = s.findNode(ctx, s.cfg.Data)
	}
	if err != nil || s.node == nil {
		return stmt.Key{}, err
	}
	if s.node.key.IsZero() && s.has("running") { // an open network has no admissions
		var self api.Self
		self, err = s.status(ctx)
		s.node.key = self.Node.Key
	}
	return s.node.key, err
}

// awaitDeath reports whether the network finds the node dead. It returns false at once if the node answers.
func (p *RemovePlan) awaitDeath(ctx context.Context) (bool, error) {
	task := progress.Start(ctx, KindServer, "checking whether "+p.Name+" is down")
	defer task.Done()
	if p.node.Self || p.swarm.Reach(ctx, p.node.Key) == nil {
		return false, nil
	}
	return poll(ctx, verdictLimit, func() (bool, error) {
		n, err := p.swarm.FindNode(ctx, p.node.Key.String())
		return n.Live == "dead", err
	})
}

func (p *RemovePlan) planMoves(ctx context.Context) (err error) {
	var l weigher
	if p.swarm != nil {
		if l, err = weigh(ctx, p.swarm, p.node, p.isDead); err == nil && !p.isDead {
			err = l.weighSetAside(ctx, p.swarm)
		}
		if err != nil {
			return err
		}
		l.weighSites(ctx, p.swarm)
	} else if p.server == nil || p.server.node.hasDisks && !p.server.node.isLeaving {
		l.losses = []loss{{
			"it is the network's only node, and cannot tell which apps it has, because it does not answer",
			advice.Textf("start the node again: {form node add USER@HOST}"),
		}}
	}
	if p.server != nil && p.server.node.hasRootKey && p.forgets {
		l.losses = append(l.losses, loss{"it has the network's root key", advice.Textf("first move root.key into the data folder of another node, and restart both")})
	}
	if p.server != nil && p.server.has("backups") && !p.server.node.isLeaving {
		l.losses = append(l.losses, loss{"it has scheduled backups in " + p.server.cfg.Data + "/backups, which form restore could no longer read from it",
			advice.Textf("first end their schedules with {form backups off}; then copy that folder to another machine, where {form restore} reads it too, and delete it on the server")})
	}
	if len(l.losses) > 0 && !p.request.AcceptLoss {
		return refuseLosses(p.Name, l.losses, "nothing was changed")
	}
	for _, lost := range l.losses {
		progress.Warn(ctx, KindServer, "%s", lost.text)
	}
	warnAll(ctx, l.warnings)
	if len(l.moving) > 0 {
		p.Steps = append(p.Steps, "move "+strings.Join(l.moving, ", ")+" to other nodes")
	}
	for _, s := range l.takeovers {
		t, err := move.PlanTakeover(ctx, p.swarm, move.TakeoverRequest{Instance: s.instance, Replica: client.Ref{Slot: s.slot}, AcceptLoss: p.request.AcceptLoss})
		if err != nil {
			return err
		}
		p.takeovers, p.Steps = append(p.takeovers, t), append(p.Steps, fmt.Sprintf("let %s take %s over", p.swarm.NodeName(ctx, t.To), s))
	}
	return nil
}

// Apply carries the plan out.
func (p *RemovePlan) Apply(ctx context.Context) (done Removed, err error) {
	if p.server != nil { // so that an interrupted run can be finished when the network has forgotten the node
		if err := p.laptop.Book.replace(p.node.Key, bookEntry{p.node.Key, p.node.Name, p.server.Target}); err != nil {
			return done, err
		}
	}
	if err := p.evacuate(ctx); err != nil {
		return done, err
	}
	if err := p.leaveNetwork(ctx); err != nil {
		return done, err
	}
	done = Removed{Node: p.node.Key, Name: p.Name, Steps: p.Steps}
	if s := p.server; s != nil {
		if err := p.stop(ctx); err != nil {
			return done, err
		}
		if err := s.do(ctx, "uninstall", vars{"data": s.cfg.Data}, "uninstalling formation", "uninstall the package"); err != nil {
			return done, err
		}
		done.Data, done.Uninstalled = s.cfg.Data, true
	}
	if p.isFounder() && p.others == 0 {
		if err := p.saveTicketWithoutNode(p.network.Bootstrap); err != nil {
			return done, err
		}
	}
	return done, p.laptop.Book.replace(p.node.Key)
}

func (p *RemovePlan) stop(ctx context.Context) error {
	return p.server.do(ctx, "stop", vars{"data": p.server.cfg.Data}, "stopping the node", "stop the node")
}

func (p *RemovePlan) evacuate(ctx context.Context) error {
	if !p.isDead && p.others > 0 {
		return p.drain(ctx)
	}
	if len(p.takeovers) > 0 && p.server != nil { // VMs outlive their formd
		if err := p.stop(ctx); err != nil {
			return err
		}
	}
	for _, t := range p.takeovers {
		if moved, err := move.Takeover(ctx, p.swarm, t); moved.To.IsZero() || ctx.Err() != nil {
			return cmp.Or(err, ctx.Err())
		} else if err != nil { // the data is safe, but the app has a problem of its own
			progress.Warn(ctx, KindServer, "%v", err)
		}
	}
	return nil
}

// saveTicketWithoutNode leaves the kit without a network if no address is left.
func (p *RemovePlan) saveTicketWithoutNode(addrs []string) error {
	p.network.Bootstrap = slices.DeleteFunc(slices.Clone(addrs), func(a string) bool { return isAddrOf(a, p.node.Key) })
	if len(p.network.Bootstrap) == 0 {
		return p.laptop.Kit.SaveTicket(nil)
	}
	return p.laptop.Kit.SaveTicket(&p.network)
}

func (p *RemovePlan) leaveNetwork(ctx context.Context) error {
	if p.others == 0 {
		return nil
	}
	if p.isFounder() { // first, because a removed node refuses the kit
		if err := p.switchToOtherNodes(ctx); err != nil {
			return err
		}
	}
	if !p.forgets {
		return nil
	}
	forget, err := admin.PlanForget(ctx, p.swarm, admin.ForgetRequest{Node: p.node.Key.String(), Force: true})
	if err != nil {
		return err
	}
	if _, err := admin.Forget(ctx, p.swarm, forget); err != nil {
		return err
	}
	if p.node.Self && !p.isFounder() {
		return nil // the connected node accepts nothing any more
	}
	if _, _, err := admin.ConfirmOperator(ctx, p.swarm, p.node.Key.String(), true); err != nil && client.ExitCode(err) != api.ExitNotFound {
		return err
	}
	// Removing a second node too soon could leave a replica without a majority of its voters.
	_, err = poll(ctx, verdictLimit, func() (bool, error) {
		instances, err := p.swarm.API().Instances(ctx, nil)
		return !slices.ContainsFunc(instances, func(i api.Instance) bool {
			return slices.ContainsFunc(i.Protection, func(held api.Protection) bool {
				return !held.HolderAbsent && slices.ContainsFunc(held.Copies, func(c api.Copy) bool { return c.Node == p.node.Key })
			})
		}), err
	})
	return err
}

// switchToOtherNodes connects through another node, and then lets the kit do so.
func (p *RemovePlan) switchToOtherNodes(ctx context.Context) error {
	addrs, err := currentAddrs(ctx, p.swarm, p.network.Bootstrap)
	if err != nil {
		return err
	}
	t := p.network
	t.Bootstrap = slices.DeleteFunc(addrs, func(a string) bool { return isAddrOf(a, p.node.Key) })
	other, err := p.laptop.Kit.Dial(ctx, &t)
	if err != nil && isUnreachable(ctx, err) {
		return usererr.Errorf(api.ExitUnreachable, "this machine reaches the network only through %s, so that node stays: %w", p.Name, err).
			Hint("to find out why another node does not answer: {form node add USER@HOST}")
	} else if err != nil {
		return err
	}
	closeClient(p.swarm)
	p.swarm = other
	return p.saveTicketWithoutNode(t.Bootstrap)
}
