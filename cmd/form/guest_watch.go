package main

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/usererr"
)

type guestConn struct {
	net.Conn
	name    string      // the replica, as shown in messages
	replica api.Replica // as it was when the connection was made
	mesh    bool        // goes over the mesh, not through the replica's host
}

func (g *guestConn) CloseWrite() error {
	if half, ok := g.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

// guestWatch closes connections to VMs that are gone. Nothing else would: a host that loses power
// sends no reset, and a restarted VM has a new mesh key, so packets on an old connection are
// neither answered nor refused.
type guestWatch struct {
	getInstance func(context.Context) (api.Instance, error)
	interval    time.Duration
	log         *slog.Logger

	mu    sync.Mutex
	conns map[*guestConn]context.CancelCauseFunc
}

// guestPollInterval is how often a command with open connections checks the replicas.
var guestPollInterval = 3 * time.Second

func (a *app) watchGuests(ctx context.Context, c *client.Client, id string) *guestWatch {
	w := &guestWatch{
		getInstance: func(ctx context.Context) (api.Instance, error) { return c.API().Instance(ctx, id) },
		interval:    guestPollInterval, log: a.logger(), conns: map[*guestConn]context.CancelCauseFunc{},
	}
	go w.run(ctx)
	return w
}

// trackConn returns a context that is cancelled, with the reason as its cause, when g's VM is gone.
// The caller must cancel it when the connection ends.
func (w *guestWatch) trackConn(ctx context.Context, g *guestConn) (context.Context, context.CancelFunc) {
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

func (w *guestWatch) run(ctx context.Context) {
	tick := time.NewTicker(w.interval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if w.isIdle() {
			continue
		}
		i, err := w.pollInstance(ctx)
		if err != nil && !isNotFound(err) {
			w.log.Debug("cannot read the state of the replicas", "err", err) // keep the connections
			continue
		}
		w.cancelDeadConns(i)
	}
}

func (w *guestWatch) isIdle() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.conns) == 0
}

func (w *guestWatch) pollInstance(ctx context.Context) (api.Instance, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*w.interval)
	defer cancel()
	return w.getInstance(ctx)
}

func isNotFound(err error) bool { return api.ExitCode(err) == api.ExitNotFound }

func (w *guestWatch) cancelDeadConns(i api.Instance) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for g, end := range w.conns {
		if err := g.checkAlive(i); err != nil {
			end(err)
		}
	}
}

var (
	errHostDead  = errors.New("its host no longer answers")
	errRestarted = errors.New("its VM was restarted")
	errStopped   = errors.New("its VM is stopping")
)

// checkAlive returns an error if the other end is gone. While a VM stops, a connection through its
// host needs no check: it closes when the VM exits. A mesh connection is gone once the VM has left
// the mesh.
func (g *guestConn) checkAlive(i api.Instance) error {
	if err := g.goneReason(i); err != nil {
		instance, _, _ := strings.Cut(g.name, "/")
		return usererr.Errorf(api.ExitUnreachable, "%s: %w", g.name, err).Hint("connect again when it is ready: form status %s", instance)
	}
	return nil
}

func (g *guestConn) goneReason(i api.Instance) error {
	for _, now := range i.Replicas {
		if now.Slot != g.replica.Slot || now.Node != g.replica.Node {
			continue
		}
		restarted := g.replica.StartedAt != nil && now.StartedAt != nil && !now.StartedAt.Equal(*g.replica.StartedAt)
		switch {
		case now.Live == "dead":
			return errHostDead
		case restarted, g.mesh && stringOrEmpty(now.MeshKey) != stringOrEmpty(g.replica.MeshKey) && now.MeshKey != nil:
			return errRestarted
		case g.mesh && g.replica.StartedAt != nil && now.StartedAt == nil && now.MeshKey == nil:
			return errStopped
		}
		return nil
	}
	if g.mesh {
		return errStopped
	}
	return nil
}
