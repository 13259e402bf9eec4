package main

import (
	"context"
	"net"
	"slices"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/p2p"
)

// checkedStreams is the node, but its handlers get only the streams that api.CheckStream allows.
// Protocols that send a refusal as their reply use the node itself, and call api.CheckStream after
// they have read the request.
type checkedStreams struct {
	*p2p.Node
	view    func() *crdt.View
	caller  func(peer.ID) api.Caller
	refused *refusalLog
}

// Handle serves a protocol to the callers that its rule admits, and closes the streams of others.
func (s checkedStreams) Handle(proto string, h func(context.Context, peer.ID, net.Conn)) {
	s.Node.Handle(proto, func(ctx context.Context, from peer.ID, c net.Conn) {
		if err := api.CheckStream(proto, s.caller(from), s.view(), nil); err != nil {
			s.refused.recordRefusal(from, refusedAuthority, err)
			c.Close()
			return
		}
		h(ctx, from, c)
	})
}

// authoriseVM returns the ID of a replica's VM if use.Caller may open a stream of proto to it. It
// records the use, but an ordinary connection to a port only if it is refused. Errors are Problems.
func (g *guestStreams) authoriseVM(proto, instance string, use api.Use) (string, error) {
	v := g.state.View()
	spec, ok := v.Instance(instance)
	if !ok {
		return "", api.Problemf(api.ExitNotFound, "no instance %s", instance)
	}
	use.Instance = spec
	if err := api.CheckStream(proto, use.Caller, v, &spec); err != nil {
		use.Refused = true
		g.record(use)
		return "", err
	}
	if err := api.CheckPlainAccess(&spec); err != nil && (proto == api.ProtoProxy || proto == api.ProtoExec) {
		return "", err
	} else if err == nil && proto == api.ProtoOwner {
		return "", api.Problemf(api.ExitUsage, "%s is not confidential", spec.Name)
	}
	id := plan.VMID(instance, use.Slot)
	if !slices.ContainsFunc(g.vms.List(), func(s fogvm.Status) bool { return s.ID == id }) {
		return "", api.Problemf(api.ExitNotFound, "replica %d of %s does not run on this node", use.Slot, spec.Name)
	}
	if use.Kind != api.UsePort {
		g.record(use)
	}
	return id, nil
}
