package serving

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// Reasons for refusing a peer's request or stream. They are metric labels.
const (
	RefusedAuthority = "authority" // the peer lacks permission
	RefusedSize      = "size"      // over a limit
	RefusedShape     = "shape"     // malformed, or no request at all
	RefusedTime      = "time"      // too slow
	RefusedRate      = "rate"      // too many at once
)

// refusalReason classifies an API error. It returns "" for one that is no refusal, like not found.
func refusalReason(err error) string {
	var p *api.Problem
	var t net.Error
	switch {
	case errors.As(err, &t) && t.Timeout() && !errors.Is(err, context.DeadlineExceeded): // the stream's timeout, not our context's
		return RefusedTime
	case !errors.As(err, &p):
		return ""
	case p.Status == http.StatusRequestTimeout:
		return RefusedTime
	case p.Status == http.StatusForbidden:
		return RefusedAuthority
	case p.Status == http.StatusRequestEntityTooLarge:
		return RefusedSize
	case p.Status == http.StatusBadRequest:
		return RefusedShape
	}
	return ""
}

// RefusalLog counts refused requests and logs some of them. It is safe for concurrent use.
type RefusalLog struct {
	log *slog.Logger
	now func() time.Time

	mu       sync.Mutex
	byReason map[string]uint64
	loggedAt map[refusalKey]time.Time
}

type refusalKey struct {
	peer   peer.ID
	reason string
}

// How often a peer is logged for one reason, and how many such pairs are remembered.
const (
	refusalLogInterval = time.Minute
	maxLoggedRefusals  = 4096
)

// NewRefusalLog returns a log without refusals.
func NewRefusalLog(log *slog.Logger, now func() time.Time) *RefusalLog {
	return &RefusalLog{log: log, now: now, byReason: map[string]uint64{}, loggedAt: map[refusalKey]time.Time{}}
}

// Record counts a refusal. reason is one of the constants above.
func (r *RefusalLog) Record(from peer.ID, reason string, err error) {
	if r.countRefusal(refusalKey{from, reason}) {
		r.log.Info("refused a peer's request", "peer", from, "reason", reason, "err", err)
	}
}

// countRefusal counts a refusal and reports whether to log it.
func (r *RefusalLog) countRefusal(what refusalKey) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byReason[what.reason]++
	now := r.now()
	if last, ok := r.loggedAt[what]; ok && now.Sub(last) < refusalLogInterval {
		return false
	}
	if len(r.loggedAt) >= maxLoggedRefusals {
		maps.DeleteFunc(r.loggedAt, func(_ refusalKey, at time.Time) bool { return now.Sub(at) >= refusalLogInterval })
	}
	if len(r.loggedAt) >= maxLoggedRefusals {
		return false // during such a flood one more line helps nobody
	}
	r.loggedAt[what] = now
	return true
}

// Counts returns the refusals since formd started, by reason.
func (r *RefusalLog) Counts() map[string]uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.byReason)
}

// RecordRequest implements api.Config.OnRefusal. It ignores the requests that no peer sent.
func (r *RefusalLog) RecordRequest(ctx context.Context, err error) {
	if p, reason := CallingPeer(ctx), refusalReason(err); p != "" && reason != "" {
		r.Record(p, reason, err)
	}
}
