package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/node/refusals"
	"github.com/formthefog/formation/internal/node/routes"
	"github.com/formthefog/formation/internal/node/sitegate"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/p2p/fair"
)

// Limits on concurrent streams to public ports.
const (
	maxPublicStreamsPerNode = 1024
	maxPublicStreams        = 4096
)

var errTooManyPublicStreams = errors.New("too many streams to public ports")

// publicVMs is the part of *fogvm.Manager that reaches the ports of guests.
type publicVMs interface {
	Dial(ctx context.Context, id string, port int) (net.Conn, error)
	DialUDP(ctx context.Context, id string, port int) (net.Conn, error)
	List() []fogvm.Status
}

// publicPorts connects to public ports of local guests, for this node's ingress and for others.
type publicPorts struct {
	vms      publicVMs
	view     func() *crdt.View
	refusals *refusals.List
	streams  *guestStreams
	slots    *fair.Semaphore
	gate     *sitegate.Gate
}

// dialPort connects to a guest's port only if its instance makes it public. Errors are Problems.
func (p *publicPorts) dialPort(ctx context.Context, r api.PublicRequest) (net.Conn, error) {
	view := p.view()
	spec, ok := view.Instance(r.Instance)
	if !ok {
		return nil, api.Problemf(api.ExitNotFound, "no instance %s", r.Instance)
	}
	if _, refused := p.refusals.Refuses(spec.Owner, spec.ID); refused {
		return nil, api.Problemf(api.ExitNotAllowed, "this node's operator refuses %s", spec.Name)
	}
	served, port := policy.AsServed(view, spec), policy.Port{Number: r.Port, Proto: r.Proto, Public: true}
	if !slices.Contains(policy.IngressPorts(&spec), port) && !slices.Contains(policy.IngressPorts(&served), port) {
		return nil, api.Problemf(api.ExitNotAllowed, "%s does not expose %d/%s as public", spec.Name, r.Port, r.Proto)
	}
	id := plan.VMID(r.Instance, r.Slot)
	if !slices.ContainsFunc(p.vms.List(), func(s fogvm.Status) bool { return s.ID == id }) {
		return nil, api.Problemf(api.ExitNotFound, "replica %d of %s does not run on this node", r.Slot, spec.Name)
	}
	c, err := p.connect(ctx, id, r)
	if err != nil {
		return nil, api.Problemf(api.ExitUnreachable, "port %d/%s: %v", r.Port, r.Proto, err)
	}
	return c, nil
}

// connect leads every TCP connection through the gate, which asks for a site's password.
func (p *publicPorts) connect(ctx context.Context, vm string, r api.PublicRequest) (net.Conn, error) {
	dial := func(ctx context.Context) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, headerTimeout)
		defer cancel()
		if r.Proto == "udp" {
			return p.vms.DialUDP(ctx, vm, r.Port)
		}
		return p.vms.Dial(ctx, vm, r.Port)
	}
	if r.Proto == "udp" {
		return dial(ctx)
	}
	return p.gate.Connect(ctx, r.Instance, r.Port, dial)
}

// handleStream serves api.ProtoPublic to nodes of the network.
func (p *publicPorts) handleStream(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	slot := p.slots.Acquire(from, func() { c.Close() })
	if slot == nil {
		p.streams.refused(from, refusedRate, errTooManyPublicStreams)
		return
	}
	defer p.slots.Release(slot)
	var req api.PublicRequest
	var inner net.Conn
	ok := p.streams.acceptStream(from, c, &req, func() (err error) {
		if err := api.CheckStream(api.ProtoPublic, p.streams.caller(from), p.view(), nil); err != nil {
			return err
		}
		inner, err = p.dialPort(ctx, req)
		return err
	})
	if inner != nil {
		defer inner.Close()
	}
	if ok {
		spliceConns(ctx, c, inner)
	}
}

// publicDialer is the ingress's Dialer. It reaches public ports of replicas on any node.
type publicDialer struct {
	self  stmt.Key
	node  streamOpener
	local *publicPorts
}

// streamOpener is the part of *p2p.Node that opens streams.
type streamOpener interface {
	Open(ctx context.Context, p peer.ID, proto string) (net.Conn, error)
}

// Dial implements ingress.Dialer. replica comes from routes.ReplicaID.
func (d *publicDialer) Dial(ctx context.Context, replica, network string, port int) (net.Conn, error) {
	instance, at, err := routes.ParseReplicaID(replica)
	if err != nil {
		return nil, err
	}
	req := api.PublicRequest{Instance: instance, Slot: at.Slot, Port: port, Proto: network}
	if at.Node == d.self {
		return d.local.dialPort(ctx, req)
	}
	c, err := d.node.Open(ctx, peer.ID(at.Node.PeerID()), api.ProtoPublic)
	if err != nil {
		return nil, err
	}
	if err := requestPublicPort(ctx, c, req); err != nil {
		return nil, fmt.Errorf("public port: %w", errors.Join(err, c.Close()))
	}
	return c, nil
}

func requestPublicPort(ctx context.Context, c net.Conn, req api.PublicRequest) error {
	ends := time.Now().Add(headerTimeout)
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
