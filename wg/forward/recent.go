package forward

import (
	"net/netip"
)

// recentRemotes maps the last n to 2n remotes to stations. A full current map replaces the old one.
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
