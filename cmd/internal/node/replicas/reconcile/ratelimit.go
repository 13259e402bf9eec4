package reconcile

import (
	"time"

	"golang.org/x/time/rate"
)

// keyedLimiter keeps one token bucket per key. When it has maxKeys buckets and needs another, it
// forgets them all. It is not safe for concurrent use.
type keyedLimiter[K comparable] struct {
	perSecond      rate.Limit
	burst, maxKeys int
	buckets        map[K]*rate.Limiter
}

func newKeyedLimiter[K comparable](perSecond rate.Limit, burst, maxKeys int) keyedLimiter[K] {
	return keyedLimiter[K]{perSecond, burst, maxKeys, map[K]*rate.Limiter{}}
}

// spendToken spends a token of k, and reports whether there was one. now is the time since boot.
func (l keyedLimiter[K]) spendToken(k K, now time.Duration) bool {
	b := l.buckets[k]
	if b == nil {
		if len(l.buckets) >= l.maxKeys {
			clear(l.buckets)
		}
		b = rate.NewLimiter(l.perSecond, l.burst)
		l.buckets[k] = b
	}
	at := time.Unix(0, int64(now))
	return b.TokensAt(at) >= 1 && b.AllowN(at, 1) // AllowN alone may round up to a whole token
}
