package serving

import (
	"context"
	"log/slog"
	"net"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
)

// Streams is the node, but its handlers get only the streams that api.CheckStream allows.
// Protocols that send a refusal as their reply use the node itself, and call api.CheckStream after
// they have read the request.
type Streams struct {
	*p2p.Node
	View     func() *crdt.View
	Caller   func(peer.ID) api.Caller
	Refusals *RefusalLog
	Logger   *slog.Logger
}

// Handle serves a protocol to the callers that its rule admits, and closes the streams of others.
func (s Streams) Handle(proto string, h func(context.Context, peer.ID, net.Conn)) {
	s.Node.Handle(proto, func(ctx context.Context, from peer.ID, c net.Conn) {
		if err := api.CheckStream(proto, s.Caller(from), s.View(), nil); err != nil {
			s.Refusals.Record(from, RefusedAuthority, err)
			c.Close()
			return
		}
		h(ctx, from, c)
	})
}

// HandleNodes is Handle for a protocol that only nodes may use. The handler gets the node's key.
func (s Streams) HandleNodes(proto string, h func(context.Context, stmt.Key, net.Conn)) {
	s.Handle(proto, func(ctx context.Context, from peer.ID, c net.Conn) {
		defer c.Close()
		if node, err := stmt.KeyOfPeerID(string(from)); err == nil { // the access rule has refused any other peer
			h(ctx, node, c)
		}
	})
}

// HeaderTimeout limits how long a stream may take to send its request.
const HeaderTimeout = 10 * time.Second

// AcceptRequest reads a stream's header, calls prepare, and replies with the result. It reports
// whether the stream continues.
func (s Streams) AcceptRequest(from peer.ID, c net.Conn, header any, prepare func() error) bool {
	deadline := func(t time.Time) bool { return c.SetDeadline(t) == nil }
	if !deadline(time.Now().Add(HeaderTimeout)) {
		return false
	}
	err := api.ReadHeader(c, header)
	if err == nil {
		err = prepare()
	}
	if err != nil {
		s.Logger.Debug("guest stream refused", "peer", from, "err", err)
		if reason := refusalReason(err); reason != "" {
			s.Refusals.Record(from, reason, err)
		}
	}
	// prepare may have been slow, so the reply gets a new deadline.
	if !deadline(time.Now().Add(HeaderTimeout)) || api.WriteHeader(c, api.ReplyOf(err)) != nil {
		return false
	}
	return err == nil && deadline(time.Time{})
}

// Dialer returns a function that opens streams of proto to other nodes.
func (s Streams) Dialer(proto string) func(context.Context, stmt.Key) (net.Conn, error) {
	return func(ctx context.Context, node stmt.Key) (net.Conn, error) {
		return s.Open(ctx, peer.ID(node.PeerID()), proto)
	}
}
