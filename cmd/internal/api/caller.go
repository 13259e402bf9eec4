package api

import (
	"context"

	"github.com/formthefog/formation/crdt/stmt"
)

// Caller identifies the sender of a request, as proved by the transport.
type Caller struct {
	// Local is true on the unix socket, which proves a uid but not ownership of instances.
	Local bool
	// Peer is the libp2p peer ID; empty on the unix socket and the web address.
	Peer string
	// Owner is the key whose session the connection presented; zero for none.
	Owner stmt.Key
}

type callerKey struct{}

// WithCaller attaches the caller to ctx. Only a transport may call it.
func WithCaller(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns the caller attached to ctx. The zero Caller may read public state only.
func CallerOf(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// access is the class of callers that may use a route.
type access int

const (
	public       access = iota // every admitted caller
	member                     // the unix socket and libp2p connections
	local                      // the unix socket only: the node's operator
	owner                      // an owner's session; the handler checks who owns each instance
	localOrOwner               // the unix socket, which sees everything, or an owner's session
)

func (a access) checkCaller(c Caller) error {
	switch {
	case a == public, a == local && c.Local, a == owner && !c.Owner.IsZero():
		return nil
	case a == member && (c.Local || c.Peer != ""), a == localOrOwner && (c.Local || !c.Owner.IsZero()):
		return nil
	case a == local:
		return Problemf(ExitNotAllowed, "only the node's own operator may do this").
			WithHint("run the command on the node's host, over its unix socket")
	case a == owner:
		return Problemf(ExitNotAllowed, "this request needs a connection with the owner's session").
			WithHint("connect over libp2p with --peer; the unix socket does not prove ownership")
	}
	if a == localOrOwner {
		return Problemf(ExitNotAllowed, "this request needs the node's unix socket or a connection with an owner's session")
	}
	return Problemf(ExitNotAllowed, "this address only answers reads of public state")
}
