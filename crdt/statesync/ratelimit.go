package statesync

import (
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/time/rate"

	"github.com/formthefog/formation/crdt/stmt"
)

// rateLimiter has one token bucket per key, and at most maxRateCounters buckets. To make room it
// evicts the fullest of a few, so a peer cannot reset its empty bucket by inventing keys.
type rateLimiter[K comparable] struct {
	mu        sync.Mutex
	perSecond rate.Limit
	burst     int
	tokens    map[K]*rate.Limiter
}

func newRateLimiter[K comparable](perSecond rate.Limit, burst int) *rateLimiter[K] {
	return &rateLimiter[K]{perSecond: perSecond, burst: burst, tokens: map[K]*rate.Limiter{}}
}

// allow takes n tokens from the bucket of k, and reports whether it had that many.
func (r *rateLimiter[K]) allow(k K, n int, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tokens[k] == nil {
		if len(r.tokens) >= maxRateCounters {
			delete(r.tokens, lightestKey(r.tokens, func(k K) float64 { return -r.tokens[k].TokensAt(now) }))
		}
		r.tokens[k] = rate.NewLimiter(r.perSecond, r.burst)
	}
	return r.tokens[k].AllowN(now, n)
}

// evictionSample is how many keys lightestKey examines.
const evictionSample = 16

// lightestKey returns the key with the least weight among a sample of m, which must not be empty.
func lightestKey[K comparable, V any](m map[K]V, weight func(K) float64) (least K) {
	n, lightest := 0, 0.0
	for k := range m { // any order: any sample will do
		if w := weight(k); n == 0 || w < lightest {
			least, lightest = k, w
		}
		if n++; n == evictionSample {
			break
		}
	}
	return least
}

// The limit of log lines about one peer and reason: lines per second, and burst.
const (
	logRate  = 1.0 / 60
	logBurst = 2
)

type peerReason struct {
	peer   peer.ID
	reason Reason
}

// peerLimits are the rate limits for peers, and for log lines about them.
type peerLimits struct {
	messages   *rateLimiter[peer.ID]
	statements *rateLimiter[peer.ID]    // by neighbour
	pairs      *rateLimiter[peerAuthor] // statements by neighbour and author
	forwards   *rateLimiter[stmt.Key]   // forwarded statements, by author
	sessions   *rateLimiter[peer.ID]    // sessions that a peer starts
	logLines   *rateLimiter[peerReason]
}

type peerAuthor struct {
	from   peer.ID
	author stmt.Key
}

func newPeerLimits() peerLimits {
	return peerLimits{
		messages:   newRateLimiter[peer.ID](peerRate, peerBurst),
		statements: newRateLimiter[peer.ID](stmtRate, stmtBurst),
		pairs:      newRateLimiter[peerAuthor](pairRate, pairBurst),
		forwards:   newRateLimiter[stmt.Key](authorRate, authorBurst),
		sessions:   newRateLimiter[peer.ID](sessionRate, sessionBurst),
		logLines:   newRateLimiter[peerReason](logRate, logBurst),
	}
}
