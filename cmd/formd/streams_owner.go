package main

import (
	"context"
	"net"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/protocol/api"
)

// streamUseInterval is how often one key's streams to one confidential replica become an event. Each connection to
// a port is such a stream, and the node cannot tell it from a command.
const streamUseInterval = 5 * time.Minute

// handleOwner serves api.ProtoOwner.
func (g *guestStreams) handleOwner(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	var req api.OwnerRequest
	var inner net.Conn
	caller := g.caller(from)
	ok := g.acceptStream(from, c, &req, func() error {
		id, err := g.authoriseVM(api.ProtoOwner, req.Instance, api.Use{Caller: caller, Slot: req.Slot, Kind: api.UseStream, Action: "open an encrypted stream to"})
		if err != nil {
			return err
		}
		dial, cancel := context.WithTimeout(ctx, headerTimeout)
		defer cancel()
		if inner, err = g.openOwner(dial, id); err != nil {
			return api.Problemf(api.ExitUnreachable, "cannot reach the guest of replica %d: %v", req.Slot, err)
		}
		return nil
	})
	if inner != nil {
		defer inner.Close()
	}
	if ok {
		ctx, cancel := api.WhileAllowed(ctx, api.ProtoOwner, caller, g.state, req.Instance)
		defer cancel()
		spliceConns(ctx, c, inner)
	}
}
