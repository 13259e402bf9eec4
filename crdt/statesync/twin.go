package statesync

import (
	"context"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// twinReportTime is how long a node reports a twin after the last sign of it.
const twinReportTime = 15 * time.Minute

// For twinSessionTime after a sign of a twin, a node also delivers its statements by sessions,
// because its peers' gossip streams may lead to the twin.
const twinSessionTime = time.Minute

// mayDecide reports whether this node may act on the state that peers had at began: see
// [crdt.Publisher.MayDecide].
func (r *Replica) mayDecide(began time.Duration, alone bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	ok, news := r.own.MayDecide(began, r.cfg.Boot(), alone)
	if news {
		wakeup.Send(r.republish)
	}
	return ok
}

// awaitsTwinAnswer reports whether a session now would help to find out if a twin is alive.
func (r *Replica) awaitsTwinAnswer() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.own.AwaitsAnswer(r.cfg.Boot())
}

// takeUrgent reports, once, that this node has just asked a possible twin or answered one.
func (r *Replica) takeUrgent() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	urgent := r.own.Status.Urgent
	r.own.Status.Urgent = false
	return urgent
}

// mayHaveTwin reports whether this run has replaced another run's record, has not begun to decide,
// and knows other nodes that could tell whether that run is alive.
func (r *Replica) mayHaveTwin() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.own.IsAsking() && r.state.KnowsOtherNodes(r.key)
}

// YieldedToTwin is closed when a twin continues with this node's key. From then on this node
// publishes nothing, and must decide nothing.
func (r *Replica) YieldedToTwin() <-chan struct{} { return r.yieldedToTwin }

// Twin returns the address of another host that runs with this node's key, as in Node.Twin. It is
// empty if there was no sign of one in the last 15 minutes.
func (r *Replica) Twin() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.own.Status.Twin
}

// expireTwin stops reporting a twin that has given no sign for twinReportTime.
func (r *Replica) expireTwin() {
	r.mu.Lock()
	old := r.cfg.Boot()-r.twinSeen > twinReportTime
	r.mu.Unlock()
	if old {
		r.ForgetTwin()
	}
}

// ForgetTwin stops reporting a twin. Call it on the host that continues, once the other host has
// its own key. A new sign of a twin is reported again.
func (r *Replica) ForgetTwin() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.own.ForgetTwin() {
		wakeup.Send(r.republish)
	}
}

// AnswerTwin tells the twin that continues about this host, which gave way, unless the twin knows
// already. It returns when each peer has the answer or has failed to receive it.
func (r *Replica) AnswerTwin(ctx context.Context) error {
	said := false
	err := r.commitOwn(ctx, func() ([]*stmt.Statement, error) {
		sts, err := r.own.SignTwinAnswer(r.state.State, r.key, r.signOwn)
		said = len(sts) > 0
		return sts, err
	})
	if err != nil || !said || r.cfg.Streams == nil {
		return err
	}
	var sessions errgroup.Group // gossip is not enough: its streams may lead to the twin
	for _, p := range r.cfg.Streams.Peers() {
		sessions.Go(panics.Contained(panics.Stream, func() error { return r.deliverAnswer(ctx, p) }))
	}
	return sessions.Wait()
}

// How deliverAnswer retries.
const (
	answerRetry    = 100 * time.Millisecond
	answerAttempts = 3
)

// deliverAnswer runs a new session with p. It first waits for a running session to end, because
// that session carries only the statements that this node had when it began.
func (r *Replica) deliverAnswer(ctx context.Context, p peer.ID) error {
	for failures := 0; ; {
		began, err := r.trySession(ctx, p)
		if err != nil {
			r.recordFailure(p, err)
			failures++
		}
		if began && err == nil || failures == answerAttempts {
			return err
		}
		if !wakeup.Sleep(ctx, answerRetry) {
			return ctx.Err()
		}
	}
}

// trySession synchronises with p, unless no session slot is free.
func (r *Replica) trySession(ctx context.Context, p peer.ID) (began bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	d := r.outgoing.acquire(p, maxNewPeerSessions, cancel)
	if d == nil {
		return false, nil
	}
	defer r.outgoing.release(d)
	return true, r.syncWith(ctx, p, d)
}
