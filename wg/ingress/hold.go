package ingress

import (
	"context"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
)

// While the replicas of a service are being replaced, its requests and connections wait for the
// next one instead of failing.

const (
	// holdRetry is the pause between two attempts of a client that waits.
	holdRetry = 250 * time.Millisecond
	// newsDelay is how long clients wait for a replica that has just failed. The news that it is being
	// replaced may still be on its way.
	newsDelay = time.Second
)

// noteOutage records since when a service has no replica. before is the same service as it was last
// set, or nil.
func (s *service) noteOutage(before *service) {
	switch {
	case len(s.backends) > 0 || before == nil:
	case len(before.backends) > 0:
		s.emptySince = time.Now()
	default:
		s.emptySince = before.emptySince
	}
}

// outageStart returns since when no replica accepts connections. It is zero if none ever did.
func (s *service) outageStart() time.Time {
	start := s.emptySince
	for _, b := range s.backends {
		b.mu.Lock()
		since := b.failingSince
		b.mu.Unlock()
		if since.IsZero() {
			return time.Now() // it has just recovered
		}
		if since.After(start) {
			start = since
		}
	}
	return start
}

// awaitReplica pauses a client that has found no working replica of s. It reports whether the
// client, which has waited since began, should try again.
func (g *Ingress) awaitReplica(ctx context.Context, s *service, began time.Time) bool {
	limit := newsDelay
	if s.changing || s.sleeps && time.Since(began) >= dialTimeout { // a replica that wakes is silent, and refuses nobody
		limit = g.cfg.Limits.Hold
	}
	if time.Since(s.outageStart()) >= limit || time.Since(began) >= g.cfg.Limits.Hold {
		return false
	}
	// Clients that wait must leave room for the clients of other services.
	defer g.waiting.Add(-1)
	if g.waiting.Add(1) > int64(min(g.cfg.Limits.Requests, g.cfg.Limits.Conns)/2) {
		return false
	}
	return wakeup.WaitEither(ctx, s.replaced, time.After(holdRetry))
}
