package api

import (
	"cmp"
	"context"

	"github.com/formthefog/formation/crdt/stmt"
)

// Caller identifies the sender of a request, as proved by the transport.
type Caller struct {
	// Local is true on the unix socket, which proves a uid but not ownership of instances.
	// It is false if the request names a limited key.
	Local bool
	// Limited is true for such a request on the unix socket. Owner and Device are then set, but not proved,
	// so they only take rights away.
	Limited bool
	// Peer is the libp2p peer ID; empty on the unix socket and the web address.
	Peer string
	// Node is true for a libp2p peer whose key is a member node. In an open network, every key is.
	Node bool
	// Owner is the owner that the connection's session acts for; zero for none.
	Owner stmt.Key
	// Device is the limited key that signed the session; zero if the owner's own key did.
	Device stmt.Key
}

// Signer returns the key that signed the caller's session, or zero if there is no session.
func (c Caller) Signer() stmt.Key { return cmp.Or(c.Device, c.Owner) }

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
