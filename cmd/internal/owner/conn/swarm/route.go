package swarm

import (
	"context"
	"errors"
	"slices"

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
	// KnownDir is the folder in which the caller remembers nodes. Dial tries those too, unless IsExact says that the user
	// has chosen the way. Among strangers, it remembers only the nodes of Owner. KnownDir may be "".
	KnownDir string
	IsExact  bool
	Owner    stmt.Key
}

// Dial connects by the socket, or else by the peers and the remembered nodes. It calls note when it has fallen back
// from the socket.
func (r Route) Dial(ctx context.Context, cfg Config, note func(format string, args ...any)) (c *Conn, err error) {
	known := r.loadKnown(cfg.Logger)
	defer func() {
		if err == nil {
			c.rememberNodes(ctx, r, known)
		}
	}()
	cfg.Ticket, cfg.TCP, cfg.Peers = r.Ticket, r.TCP, r.Peers
	if !r.IsExact {
		cfg.Peers = slices.Concat(r.Peers, known)
	}
	if r.Socket == "" {
		return Dial(ctx, cfg)
	}
	local := cfg
	local.API = r.Socket
	c, err = Dial(ctx, local)
	if silent, ok := errors.AsType[*UnreachableError](err); ok {
		silent.NoNetwork = r.NoNetwork
	}
	if err == nil || len(cfg.Peers) == 0 || ctx.Err() != nil {
		return c, err
	}
	if len(r.Peers) > 0 {
		note("no formd answers on %s; trying the kit's hosts", r.Socket)
		return Dial(ctx, cfg)
	}
	c, otherErr := Dial(ctx, cfg)
	if otherErr != nil {
		return nil, err // the error of the user's own route helps more
	}
	note("no formd answers on %s; using another node of its network", r.Socket)
	return c, nil
}
