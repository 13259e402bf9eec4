package forward

import (
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/crypto/blake2s"
	"golang.org/x/time/rate"
)

// Limits of a [Table].
const (
	// indexLifetime is the protocol's REJECT_AFTER_TIME, after which a session's keys expire. An
	// index is remembered for twice as long after it was chosen.
	indexLifetime = 180 * time.Second
	// maxIndices limits the indices of one station. The oldest are dropped.
	maxIndices = 8192
	// trialRate (per second) and trialBurst limit the initiations from unknown remotes that are
	// examined. Each costs one hash per station.
	trialRate  = 1000
	trialBurst = 1000
	// maxKnown is the number of recent remotes that bypass that limit.
	maxKnown = 8192
)

// epoch converts a Table's clock to the times that rate.Limiter needs.
var epoch = time.Unix(0, 0)

// Table finds the station to which a datagram is addressed. It is safe for concurrent use.
type Table struct {
	now func() time.Duration // time since any fixed moment

	mu       sync.RWMutex
	stations map[string]*station
	order    []string // sorted station names, so trials are deterministic
	indices  map[uint32][]*session
	known    recentRemotes // remotes that have sent a valid initiation
	trials   *rate.Limiter
}

// station is one WireGuard endpoint behind the port.
type station struct {
	key      [blake2s.Size]byte // macKey(public)
	public   [32]byte
	sessions []*session // oldest first
}

// session is an index in use.
type session struct {
	station   string
	index     uint32
	remote    netip.AddrPort
	createdAt time.Duration
}

// New returns an empty table. now must be monotonic.
func New(now func() time.Duration) *Table {
	return &Table{now: now, stations: map[string]*station{}, indices: map[uint32][]*session{},
		known: newRecentRemotes(maxKnown), trials: rate.NewLimiter(trialRate, trialBurst)}
}

// Set replaces the stations' public keys, by name. An unchanged station keeps its sessions.
func (t *Table) Set(publicKeys map[string][32]byte) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, name := range t.order {
		s := t.stations[name]
		if key, ok := publicKeys[name]; !ok || key != s.public {
			for _, x := range s.sessions {
				t.forgetSession(x)
			}
			delete(t.stations, name)
		}
	}
	t.order = slices.Sorted(maps.Keys(publicKeys))
	for _, name := range t.order {
		key := publicKeys[name]
		if t.stations[name] == nil {
			t.stations[name] = &station{key: macKey(key), public: key}
		}
	}
}

// In returns the station for an incoming datagram, or false if there is none.
func (t *Table) In(b []byte, from netip.AddrPort) (string, bool) {
	if !Is(b) {
		return "", false
	}
	if b[0] == initiation {
		return t.stationByMAC(b, from)
	}
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.stationByIndex(b, from)
}

// stationByIndex finds the station that chose the index in b. It prefers a session with this
// remote. Remotes can roam, so it also accepts the only session with that index.
func (t *Table) stationByIndex(b []byte, from netip.AddrPort) (string, bool) {
	all := t.indices[receiverIndex(b)]
	if b[0] == response {
		for _, x := range all {
			if s := t.stations[x.station]; s != nil && isAddressedTo(b, &s.key) {
				return x.station, true
			}
		}
		return "", false
	}
	for _, x := range all {
		if x.remote == from {
			return x.station, true
		}
	}
	if len(all) == 1 {
		return all[0].station, true
	}
	return "", false
}

// stationByMAC finds the station to whose key an initiation is addressed.
func (t *Table) stationByMAC(b []byte, from netip.AddrPort) (string, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := t.now()
	if name, ok := t.known.get(from); ok {
		if s := t.stations[name]; s != nil && isAddressedTo(b, &s.key) {
			return name, true
		}
	}
	if !t.trials.AllowN(epoch.Add(now), 1) {
		return "", false
	}
	for _, name := range t.order {
		if isAddressedTo(b, &t.stations[name].key) {
			t.known.put(from, name)
			return name, true
		}
	}
	return "", false
}

// Out records an outgoing datagram of a station, and reports whether it may be sent. Only WireGuard
// datagrams may, so that a guest cannot use the port for other traffic.
func (t *Table) Out(b []byte, name string, to netip.AddrPort) bool {
	if !Is(b) {
		return false
	}
	if b[0] != initiation && b[0] != response {
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.stations[name]
	if s == nil {
		return false
	}
	now, index := t.now(), senderIndex(b)
	t.expireSessions(s, now)
	for _, x := range t.indices[index] {
		if x.remote == to {
			// This is a retransmission, or another station has the index. In the second case
			// the new session gets no replies.
			return true
		}
	}
	x := &session{station: name, index: index, remote: to, createdAt: now}
	t.indices[index] = append(t.indices[index], x)
	s.sessions = append(s.sessions, x)
	return true
}

// expireSessions drops a station's expired sessions, and the oldest ones over the limit.
func (t *Table) expireSessions(s *station, now time.Duration) {
	n := 0
	for n < len(s.sessions) && (len(s.sessions)-n >= maxIndices || now-s.sessions[n].createdAt > 2*indexLifetime) {
		t.forgetSession(s.sessions[n])
		n++
	}
	s.sessions = slices.Delete(s.sessions, 0, n)
}

func (t *Table) forgetSession(x *session) {
	left := slices.DeleteFunc(t.indices[x.index], func(y *session) bool { return x == y })
	if len(left) == 0 {
		delete(t.indices, x.index)
		return
	}
	t.indices[x.index] = left
}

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
