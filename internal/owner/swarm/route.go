package swarm

import (
	"context"
	"errors"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
)

// Route lists the ways into a swarm: first a daemon's socket, if set, then peers.
type Route struct {
	Socket string
	Peers  []string
	Ticket *stmt.Ticket // may be nil
	TCP    p2p.TCP      // nil, except in a simulation
	// NoNetwork means that the user has named no network, and Socket is only the default.
	NoNetwork bool
}

// Dial connects by the socket, or else by the peers. It calls note when it falls back to the peers.
func (r Route) Dial(ctx context.Context, cfg Config, note func(format string, args ...any)) (*Conn, error) {
	cfg.Ticket, cfg.TCP = r.Ticket, r.TCP
	if r.Socket != "" {
		cfg.API = r.Socket
		c, err := Dial(ctx, cfg)
		if silent, ok := errors.AsType[*UnreachableError](err); ok {
			silent.NoNetwork = r.NoNetwork
		}
		if err == nil || len(r.Peers) == 0 || ctx.Err() != nil {
			return c, err
		}
		note("no formd answers on %s; trying the kit's hosts", r.Socket)
	}
	cfg.API, cfg.Peers = "", r.Peers
	return Dial(ctx, cfg)
}
