package guests

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/wakeup"
)

// Conn is a connection to a port of a replica.
type Conn struct {
	net.Conn
	Name    string      // the replica, as shown in messages
	Replica api.Replica // as it was when the connection was made
	Mesh    bool        // goes over the mesh, not through the replica's host
}

// CloseWrite closes the sending half, if the connection has halves.
func (g *Conn) CloseWrite() error {
	if half, ok := g.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

// Watch closes connections to VMs that are gone. Nothing else would: a host that loses power
// sends no reset, and a restarted VM has a new mesh key, so packets on an old connection are
// neither answered nor refused.
type Watch struct {
	swarm    client.Lender
	id       string
	interval time.Duration

	mu    sync.Mutex
	conns map[*Conn]context.CancelCauseFunc
}

// NewWatch checks the replicas of an instance at each interval, while it tracks a connection.
func NewWatch(ctx context.Context, swarm client.Lender, id string, interval time.Duration) *Watch {
	w := &Watch{swarm: swarm, id: id, interval: interval, conns: map[*Conn]context.CancelCauseFunc{}}
	go w.run(ctx)
	return w
}

// Track returns a context that is cancelled, with the reason as its cause, when g's VM is gone.
// The caller must cancel it when the connection ends.
func (w *Watch) Track(ctx context.Context, g *Conn) (context.Context, context.CancelFunc) {
	ctx, end := context.WithCancelCause(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.conns[g] = end
	return ctx, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.conns, g)
		end(nil)
	}
}

func (w *Watch) run(ctx context.Context) {
	for range wakeup.Every(ctx, w.interval) {
		if w.isIdle() {
			continue
		}
		// If no node answers, the connections stay, and the next round tries again.
		_ = w.swarm.Use(ctx, func(c *client.Client) error { return w.checkConns(ctx, c) })
	}
}

func (w *Watch) isIdle() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.conns) == 0
}

func (w *Watch) checkConns(ctx context.Context, c *client.Client) error {
	ctx, cancel := context.WithTimeout(ctx, 3*w.interval)
	defer cancel()
	i, err := c.API().Instance(ctx, w.id)
	if err != nil && api.ExitCode(err) != api.ExitNotFound {
		c.Logger().Debug("cannot read the state of the replicas", "err", err)
		return err
	}
	w.cancelDeadConns(i)
	return nil
}

func (w *Watch) cancelDeadConns(i api.Instance) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for g, end := range w.conns {
		if err := g.checkAlive(i); err != nil {
			end(err)
		}
	}
}

// The reasons for which a Watch ends a connection.
var (
	ErrHostDead  = errors.New("its host no longer answers")
	ErrRestarted = errors.New("its VM was restarted")
	ErrStopped   = errors.New("its VM is stopping")
)

// checkAlive returns an error if the other end is gone. While a VM stops, a connection through its
// host needs no check: it closes when the VM exits. A mesh connection is gone once the VM has left
// the mesh.
func (g *Conn) checkAlive(i api.Instance) error {
	if err := g.goneReason(i); err != nil {
		instance, _, _ := strings.Cut(g.Name, "/")
		return usererr.Errorf(api.ExitUnreachable, "%s: %w", g.Name, err).Hint("connect again when it is ready: {form status %s}", instance)
	}
	return nil
}

// hasMovedTo reports whether a mesh connection's VM runs on as the replica of another node, after a live
// move. That node publishes the mesh key a moment after the start time.
func (g *Conn) hasMovedTo(now api.Replica) bool {
	was := g.Replica
	return g.Mesh && now.Slot == was.Slot && now.Node != was.Node && now.Live != "dead" &&
		was.StartedAt != nil && now.StartedAt != nil && now.StartedAt.Equal(*was.StartedAt) &&
		(now.MeshKey == nil || was.MeshKey != nil && *now.MeshKey == *was.MeshKey)
}

func (g *Conn) goneReason(i api.Instance) error {
	if slices.ContainsFunc(i.Replicas, g.hasMovedTo) {
		return nil
	}
	for _, now := range i.Replicas {
		if now.Slot != g.Replica.Slot || now.Node != g.Replica.Node {
			continue
		}
		restarted := g.Replica.StartedAt != nil && now.StartedAt != nil && !now.StartedAt.Equal(*g.Replica.StartedAt)
		switch {
		case now.Live == "dead":
			return ErrHostDead
		case restarted, g.Mesh && now.MeshKey != nil && (g.Replica.MeshKey == nil || *now.MeshKey != *g.Replica.MeshKey):
			return ErrRestarted
		case g.Mesh && g.Replica.StartedAt != nil && now.StartedAt == nil && now.MeshKey == nil:
			return ErrStopped
		}
		return nil
	}
	if g.Mesh {
		return ErrStopped
	}
	return nil
}
