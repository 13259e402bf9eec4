// Package publicports connects an ingress to the public ports of guests, on its own node and on others.
//
// Guarantees: the guest's host checks that the port is public, and asks for a site's password. It does not trust the ingress.
package publicports

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/node/net/routes"
	"github.com/formthefog/formation/cmd/internal/node/net/sitegate"
	"github.com/formthefog/formation/cmd/internal/node/self/refusals"
	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/slots"
	"github.com/formthefog/formation/p2p"
)

// VMs is the part of *vmhost.Manager that reaches the ports of guests.
type VMs interface {
	Dial(ctx context.Context, id string, port int) (net.Conn, error)
	DialUDP(ctx context.Context, id string, port int) (net.Conn, error)
	List() []vmspec.Status
}

// Config has the dependencies of Ports.
type Config struct {
	Self      stmt.Key
	VMs       VMs
	View      func() *crdt.View
	Refusals  *refusals.List
	Peers     serving.Streams
	Secret    func(instance, name string) []byte // the present value, if this node has it
	Visitors  int                                // connections at once, to all guests
	IsCrowded func(open int) bool                // as in vmhost.Manager
	OnLimit   func(instance, limit string)
	Logger    *slog.Logger
}

// Ports has both ends of api.ProtoPublic.
type Ports struct {
	cfg   Config
	slots *slots.Pool
	gate  *sitegate.Gate
}

// New returns Ports. Sites with a password answer only while Run runs.
func New(c Config) *Ports {
	p := &Ports{cfg: c, slots: slots.New(c.Visitors)}
	p.gate = sitegate.New(p.passwordRuleOf, c.Logger)
	return p
}

// dialPort connects to a guest's port only if its instance makes it public. Errors are Problems.
func (p *Ports) dialPort(ctx context.Context, r api.PublicRequest) (net.Conn, error) {
	view := p.cfg.View()
	spec, ok := view.Instance(r.Instance)
	if !ok {
		return nil, api.Problemf(api.ExitNotFound, "no instance %s", r.Instance)
	}
	if _, refused := p.cfg.Refusals.Refuses(spec.Owner, spec.ID); refused {
		return nil, api.Problemf(api.ExitNotAllowed, "this node's operator refuses %s", spec.Name)
	}
	served, port := reach.AsServed(view, spec), reach.Port{Number: r.Port, Proto: r.Proto, Public: true}
	if !slices.Contains(reach.IngressPorts(&spec), port) && !slices.Contains(reach.IngressPorts(&served), port) {
		return nil, api.Problemf(api.ExitNotAllowed, "%s does not expose %d/%s as public", spec.Name, r.Port, r.Proto)
	}
	id := appspec.VMID(r.Instance, r.Slot)
	if !slices.ContainsFunc(p.cfg.VMs.List(), func(s vmspec.Status) bool { return s.ID == id }) {
		return nil, api.Problemf(api.ExitNotFound, "replica %d of %s does not run on this node", r.Slot, spec.Name)
	}
	c, err := p.connect(ctx, id, r)
	if err != nil {
		return nil, api.Problemf(api.ExitUnreachable, "port %d/%s: %v", r.Port, r.Proto, err)
	}
	return c, nil
}

// connect leads every TCP connection through the gate, which asks for a site's password.
func (p *Ports) connect(ctx context.Context, vm string, r api.PublicRequest) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, serving.HeaderTimeout) // the ingress asks again; the gate's later dials wait longer
	defer cancel()
	dial := func(ctx context.Context) (net.Conn, error) {
		if r.Proto == "udp" {
			return p.cfg.VMs.DialUDP(ctx, vm, r.Port)
		}
		return p.cfg.VMs.Dial(ctx, vm, r.Port)
	}
	if r.Proto == "udp" {
		return dial(ctx)
	}
	return p.gate.Connect(ctx, r.Instance, r.Port, dial)
}

// HandleStream serves api.ProtoPublic to nodes of the network.
func (p *Ports) HandleStream(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	var req api.PublicRequest
	var inner net.Conn
	ok := p.cfg.Peers.AcceptRequest(from, c, &req, func() (err error) {
		if err := api.CheckStream(api.ProtoPublic, p.cfg.Peers.Caller(from), p.cfg.View(), nil); err != nil {
			return err
		}
		hasSlot := false
		inner, err = p.dialInSlot(req, from, func() (net.Conn, error) {
			hasSlot = true
			return p.dialPort(ctx, req)
		})
		if !hasSlot {
			p.cfg.Peers.Refusals.Record(from, serving.RefusedRate, err)
		}
		return err
	})
	if inner != nil {
		defer inner.Close()
	}
	if ok {
		serving.Splice(ctx, c, inner)
	}
}

// Dial implements ingress.Dialer. replica comes from routes.ReplicaID.
func (p *Ports) Dial(ctx context.Context, replica, network string, port int) (net.Conn, error) {
	instance, at, err := routes.ParseReplicaID(replica)
	if err != nil {
		return nil, err
	}
	req := api.PublicRequest{Instance: instance, Slot: at.Slot, Port: port, Proto: network}
	host := peer.ID(at.Node.PeerID())
	return p.dialInSlot(req, host, func() (net.Conn, error) {
		if at.Node == p.cfg.Self {
			return p.dialPort(ctx, req)
		}
		return p.dialHost(ctx, host, req)
	})
}

func (p *Ports) dialHost(ctx context.Context, host peer.ID, req api.PublicRequest) (net.Conn, error) {
	c, err := p.cfg.Peers.Open(ctx, host, api.ProtoPublic)
	if limit, ok := errors.AsType[*p2p.LimitError](err); ok {
		p.cfg.OnLimit(req.Instance, limit.Limit)
	}
	if err != nil {
		return nil, err
	}
	if err := Request(ctx, c, req); err != nil {
		return nil, fmt.Errorf("public port: %w", errors.Join(err, c.Close()))
	}
	return c, nil
}

// Request asks for a port on a new stream of api.ProtoPublic, and waits for the host's answer.
func Request(ctx context.Context, c net.Conn, req api.PublicRequest) error {
	ends := time.Now().Add(serving.HeaderTimeout)
	if t, ok := ctx.Deadline(); ok && t.Before(ends) {
		ends = t
	}
	var reply api.StreamReply
	err := c.SetDeadline(ends)
	if err == nil {
		err = api.WriteHeader(c, req)
	}
	if err == nil {
		err = api.ReadHeader(c, &reply)
	}
	if err == nil {
		err = reply.Err()
	}
	return errors.Join(err, c.SetDeadline(time.Time{}))
}

// passwordRuleOf requires a password if the spec or the secrets do. A delegate can change the spec but no
// secret, and a node may learn either one first.
func (p *Ports) passwordRuleOf(instance string) sitegate.Rule {
	view := p.cfg.View()
	spec, exists := view.Instance(instance)
	isPassword := func(s crdt.Secret) bool { return s.Name == sitepass.SecretName }
	if !exists || spec.Labels[sitepass.Label] == "" && !slices.ContainsFunc(view.Secrets(instance), isPassword) {
		return sitegate.Rule{Deleted: !exists}
	}
	site, _ := reach.SitePort(&spec)
	served := reach.AsServed(view, spec)
	ports := slices.Concat(reach.DomainPorts(&spec), reach.DomainPorts(&served), []int{site.Number})
	return sitegate.Rule{Required: true, Sleeps: spec.Sleeps(), Value: p.cfg.Secret(instance, sitepass.SecretName), SitePorts: ports, Domains: spec.Domains}
}

// Run checks the passwords of sites until ctx ends.
func (p *Ports) Run(ctx context.Context, views <-chan *crdt.View) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return p.gate.Run(ctx) })
	for range views {
		p.gate.Review()
	}
	return g.Wait()
}
