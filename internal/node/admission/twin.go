package admission

import (
	"context"
	"errors"
	"log/slog"
	"time"
)

// errKeyUsedTwice is the refusal that a node sends after it has yielded to its twin.
var errKeyUsedTwice = errors.New("the host that answers is a copy with the same node key and has left the network; the original keeps running")

// leftToTwin is the reason for dropping peers after this node has yielded.
const leftToTwin = "another host keeps running with this node's key, so this host has left the network"

// answerTimeout is how long a node that yielded tries to notify its twin before it disconnects.
const answerTimeout = 5 * time.Second

// LeaveToTwin ends all connections once this node has yielded, because traffic to its key is meant
// for the twin. Admission refuses new connections.
func (a *Admission) LeaveToTwin(ctx context.Context, answerTwin func(context.Context) error, c Connections, log *slog.Logger) {
	select {
	case <-ctx.Done():
		return
	case <-a.cfg.YieldedToTwin:
	}
	actx, cancel := context.WithTimeout(ctx, answerTimeout)
	if err := answerTwin(actx); err != nil {
		log.Warn("cannot notify the other host that runs with this node's key", "err", err)
	}
	cancel()
	a.answeredTwin.Store(true)
	for _, p := range c.PeerInfo() {
		if err := c.Drop(p.ID, leftToTwin); err != nil {
			log.Warn("cannot disconnect a peer yet", "peer", p.ID, "err", err)
		}
	}
}
