package carrier

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/formthefog/formation/internal/lists"
)

// Timing of probes. A path survives three lost probes in a row. With Tailscale's values of 2 s and
// 6.5 s, traffic moved to the stream 7.0 s after UDP was cut, which is the most allowed (measured
// at both ends in TestPunchedPath).
const (
	// Trust is how long a direct path is used after its last echo.
	Trust = 5500 * time.Millisecond

	busyProbeInterval = 1500 * time.Millisecond // between probes of the active path to a busy host
	punchInterval     = 250 * time.Millisecond  // between the first probes of a candidate, to punch a hole
	punchProbes       = 8                       // number of these first probes
	slowProbeInterval = 10 * time.Second        // between later probes of a silent candidate
	idleProbeInterval = 20 * time.Second        // keeps a NAT mapping, which lasts at least 30 s (RFC 4787)

	busyPeriod  = 10 * time.Second // a host is busy for this long after a datagram
	idleTimeout = 5 * time.Minute  // an idle host is forgotten after this

	maxCandidates    = 16 // addresses per host
	maxPendingProbes = 8  // unanswered probes remembered per candidate
)

// session tracks the paths to one host. It is pure: its methods receive the time and return the
// datagrams to send. It is not safe for concurrent use.
type session struct {
	ours, theirs    probeSecret // theirs is zero until the host's greeting arrives
	number          uint64      // of our last probe
	highestReceived uint64      // highest probe number received from the host
	candidates      []*candidate
	current         *candidate    // the direct path used last
	lastUsed        time.Duration // time of the last datagram in either direction
}

// candidate is an address at which the host may be reachable.
type candidate struct {
	at         netip.AddrPort
	announced  bool // from a greeting or Config.Seen, not only a probe's source
	own        bool // the host's own address, not that of a NAT
	sentAt     time.Duration
	unanswered int // probes sent since the last echo
	verifiedAt time.Duration
	verified   bool // has answered at least once
	rtt        time.Duration
	pending    []pendingProbe
}

type pendingProbe struct {
	number uint64
	at     time.Duration
}

type outgoingDatagram struct {
	to netip.AddrPort
	b  []byte
}

// addCandidates adds possible addresses of the host. At the limit, a new address can only replace a
// candidate that has never answered.
func (s *session) addCandidates(addrs []netip.AddrPort, announced bool) {
	for _, a := range addrs {
		if !a.IsValid() || a.Port() == 0 || a.Addr().IsUnspecified() || a.Addr().IsMulticast() || IsHost(a) {
			continue
		}
		a = unmapped(a)
		if c := s.findCandidate(a); c != nil {
			c.announced = c.announced || announced
			continue
		}
		if len(s.candidates) >= maxCandidates && !s.dropWorst() {
			return
		}
		s.candidates = append(s.candidates, &candidate{at: a, announced: announced})
	}
}

func (s *session) markOwnAddresses(addrs []netip.AddrPort) {
	for _, c := range s.candidates {
		c.own = slices.ContainsFunc(addrs, func(a netip.AddrPort) bool { return unmapped(a) == c.at })
	}
}

func (s *session) findCandidate(a netip.AddrPort) *candidate {
	c, _ := lists.Find(s.candidates, func(c *candidate) bool { return c.at == a })
	return c
}

// dropWorst removes one candidate that has never answered, and reports whether it did. It picks an
// unannounced one first, then the most probed, and only after that one's first probes.
func (s *session) dropWorst() bool {
	worst := -1
	for i, c := range s.candidates {
		if c.verified {
			continue
		}
		if worst < 0 || cmp.Or(lists.CompareBools(!c.announced, !s.candidates[worst].announced), cmp.Compare(c.unanswered, s.candidates[worst].unanswered)) > 0 {
			worst = i
		}
	}
	if worst < 0 || s.candidates[worst].unanswered < punchProbes {
		return false
	}
	s.candidates = slices.Delete(s.candidates, worst, worst+1)
	return true
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// dueProbes returns the probes that are due.
func (s *session) dueProbes(now time.Duration) []outgoingDatagram {
	if s.theirs == (probeSecret{}) {
		return nil
	}
	var out []outgoingDatagram
	best := s.bestPath(now)
	for _, c := range s.candidates {
		if c.unanswered > 0 || c.sentAt > 0 || c.verified {
			if now-c.sentAt < s.probeInterval(now, c, c == best) {
				continue
			}
		}
		s.number++
		c.sentAt = now
		c.unanswered++
		if c.pending = append(c.pending, pendingProbe{s.number, now}); len(c.pending) > maxPendingProbes {
			c.pending = slices.Delete(c.pending, 0, 1)
		}
		out = append(out, outgoingDatagram{c.at, s.theirs.sealProbe(probe{kind: kindProbe, number: s.number})})
	}
	return out
}

func (s *session) probeInterval(now time.Duration, c *candidate, best bool) time.Duration {
	busy := now-s.lastUsed < busyPeriod
	switch {
	case c.verified && best && busy:
		return busyProbeInterval
	case c.verified && now-c.verifiedAt < idleTimeout && !busy:
		return idleProbeInterval
	case !c.verified && c.unanswered < punchProbes:
		return punchInterval
	case c.verified && c.unanswered < punchProbes && busy:
		return busyProbeInterval // the path may recover
	default:
		return slowProbeInterval
	}
}

// receiveProbe handles a probe or an echo. For a probe it returns the echo to send. For an echo it
// returns our address as the host sees it. ok reports whether the datagram was accepted.
func (s *session) receiveProbe(now time.Duration, b []byte, from netip.AddrPort) (echo []byte, seen netip.AddrPort, ok bool) {
	p, err := s.ours.openProbe(b)
	if err != nil {
		return nil, netip.AddrPort{}, false
	}
	if p.kind == kindProbe {
		if p.number <= s.highestReceived || s.theirs == (probeSecret{}) {
			return nil, netip.AddrPort{}, false // a replay, or the host's key is not known yet
		}
		s.highestReceived = p.number
		s.addCandidates([]netip.AddrPort{from}, false)
		return s.theirs.sealProbe(probe{kind: kindEcho, number: p.number, seen: from}), netip.AddrPort{}, true
	}
	for _, c := range s.candidates {
		i := slices.IndexFunc(c.pending, func(f pendingProbe) bool { return f.number == p.number })
		if i < 0 {
			continue
		}
		// The echo proves that the probe arrived, whatever the echo's source address.
		c.rtt, c.verifiedAt, c.verified, c.unanswered = now-c.pending[i].at, now, true, 0
		c.pending = slices.Delete(c.pending, 0, i+1)
		return nil, p.seen, true
	}
	return nil, netip.AddrPort{}, false
}

// bestPath returns the direct path to use, or nil if none is trusted. It switches paths only if the
// round-trip time falls by more than a quarter.
func (s *session) bestPath(now time.Duration) *candidate {
	if s.current != nil && !s.current.isTrusted(now) {
		s.current = nil
	}
	for _, c := range s.candidates {
		if c.isTrusted(now) && (s.current == nil || c.rtt < s.current.rtt*3/4) {
			s.current = c
		}
	}
	return s.current
}

func (c *candidate) isTrusted(now time.Duration) bool { return c.verified && now-c.verifiedAt <= Trust }

// stalePath returns a direct path that worked but has not been probed lately, or nil. Such a path
// is only used together with the stream.
func (s *session) stalePath(now time.Duration) *candidate {
	var best *candidate
	for _, c := range s.candidates {
		if c.verified && c.unanswered <= 1 && now-c.verifiedAt <= idleProbeInterval+Trust && (best == nil || c.verifiedAt > best.verifiedAt) {
			best = c
		}
	}
	return best
}

// route tells where to send the datagrams for a host.
type route struct {
	direct netip.AddrPort // invalid: none
	stream bool           // use the stream, in addition or alone
}

func (s *session) currentRoute(now time.Duration) route {
	if c := s.bestPath(now); c != nil {
		return route{direct: c.at}
	}
	if c := s.stalePath(now); c != nil {
		return route{direct: c.at, stream: true}
	}
	return route{stream: true}
}

// sourceAddresses returns the addresses that the host's datagrams may come from: the verified ones,
// and the unverified sources of its probes.
func (s *session) sourceAddresses() (proved, seen []netip.AddrPort) {
	for _, c := range s.candidates {
		switch {
		case c.verified:
			proved = append(proved, c.at)
		case !c.announced:
			seen = append(seen, c.at)
		}
	}
	return proved, seen
}
