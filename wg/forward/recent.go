package forward

import (
	"net/netip"
	"time"
)

// bucket lets rate things a second pass, burst at once.
type bucket struct {
	rate, burst float64
	left        float64
	last        time.Duration
}

func (b *bucket) take(now time.Duration) bool {
	b.left = min(b.burst, b.left+(now-b.last).Seconds()*b.rate)
	b.last = now
	if b.left < 1 {
		return false
	}
	b.left--
	return true
}

// recentRemotes maps the last n to 2n remotes to station names. When the current map is full, it
// replaces the old one.
type recentRemotes struct {
	n            int
	current, old map[netip.AddrPort]string
}

func newRecentRemotes(n int) recentRemotes {
	return recentRemotes{n: n, current: map[netip.AddrPort]string{}}
}

func (r *recentRemotes) get(a netip.AddrPort) (string, bool) {
	if name, ok := r.current[a]; ok {
		return name, true
	}
	name, ok := r.old[a]
	return name, ok
}

func (r *recentRemotes) put(a netip.AddrPort, name string) {
	if len(r.current) >= r.n {
		r.old, r.current = r.current, make(map[netip.AddrPort]string, r.n)
	}
	r.current[a] = name
}
