package guests

import (
	"context"
	"net"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/node/serving"
	"github.com/formthefog/formation/internal/protocol/api"
)

// HandleOwner serves api.ProtoOwner.
func (g *Streams) HandleOwner(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	var req api.OwnerRequest
	var inner net.Conn
	caller := g.cfg.Peers.Caller(from)
	ok := g.cfg.Peers.AcceptRequest(from, c, &req, func() error {
		id, err := g.authoriseVM(api.ProtoOwner, req.Instance, api.Use{Caller: caller, Slot: req.Slot, Kind: api.UseStream, Action: "open an encrypted stream to"})
		if err != nil {
			return err
		}
		dial, cancel := context.WithTimeout(ctx, serving.HeaderTimeout)
		defer cancel()
		if inner, err = g.cfg.VMs.OpenOwner(dial, id); err != nil {
			return api.Problemf(api.ExitUnreachable, "cannot reach the guest of replica %d: %v", req.Slot, err)
		}
		return nil
	})
	if inner != nil {
		defer inner.Close()
	}
	if ok {
		ctx, cancel := api.WhileAllowed(ctx, api.ProtoOwner, caller, g.cfg.State, req.Instance)
		defer cancel()
		serving.Splice(ctx, c, inner)
	}
}
