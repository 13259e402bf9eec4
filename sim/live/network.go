package live

import (
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/formthefog/formation/sim/regions"
)

// NetConfig configures the network. Probabilities are per packet.
type NetConfig struct {
	// Delay returns the delay between two nodes. nil means 20 ms.
	Delay func(from, to int) time.Duration
	// Jitter is the largest extra delay, as a fraction of Delay. Packets may overtake each other.
	Jitter    float64
	Loss      float64
	Duplicate float64
}

// Traffic counts sent packets and their UDP payload.
type Traffic struct{ Packets, Bytes, Lost uint64 }

type link struct{ from, to int }

// maxQueued limits the packets in transit to one socket. Further ones are lost, as in the kernel.
const maxQueued = 4096

// network moves packets between the sockets of nodes. Each link has its own random stream.
type network struct {
	seed uint64

	mu      sync.Mutex
	cfg     NetConfig
	sockets map[netip.AddrPort]*socket
	streams map[link]*rand.Rand
	side    []int
	mute    []bool // nothing leaves or reaches these nodes
	cut     map[link]bool
	traffic []Traffic // by sender
	clogged []bool
	waiting []heldPacket
	slow    []time.Duration
}

func newNetwork(cfg NetConfig, nodes int, seed uint64) *network {
	if cfg.Delay == nil {
		cfg.Delay = func(int, int) time.Duration { return 20 * time.Millisecond }
	}
	return &network{
		cfg: cfg, seed: seed, sockets: map[netip.AddrPort]*socket{}, streams: map[link]*rand.Rand{},
		side: make([]int, nodes), mute: make([]bool, nodes), cut: map[link]bool{}, traffic: make([]Traffic, nodes),
		clogged: make([]bool, nodes), slow: make([]time.Duration, nodes),
	}
}

// port is where every node listens.
const port = 4001

func nodeAddress(node int) netip.Addr {
	return netip.AddrFrom4([4]byte{11, byte(node >> 16), byte(node >> 8), byte(node)})
}

// listenUDP opens a socket of a node. It picks a free port if addr has none.
func (n *network) listenUDP(node int, addr *net.UDPAddr) (net.PacketConn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	at := netip.AddrPortFrom(nodeAddress(node), uint16(addr.Port))
	for p := uint16(49152); addr.Port == 0 && (at.Port() == 0 || n.sockets[at] != nil); p++ {
		at = netip.AddrPortFrom(at.Addr(), p)
	}
	if n.sockets[at] != nil {
		return nil, &net.OpError{Op: "listen", Net: "udp", Addr: addr, Err: errInUse}
	}
	s := newSocket(n, node, at)
	n.sockets[at] = s
	return s, nil
}

func (n *network) removeSocket(s *socket) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.sockets[s.at] == s {
		delete(n.sockets, s.at)
	}
}

// arrivalStep is the granularity of arrival times. All cores process the packets of one instant in
// parallel, and time advances once for them all. With 100 hosts that more than halves the start-up
// time, and changes a hop by about a quarter of a millisecond.
const arrivalStep = time.Millisecond

func (n *network) sendPacket(s *socket, to netip.AddrPort, payload []byte) {
	n.mu.Lock()
	t := &n.traffic[s.node]
	t.Packets++
	t.Bytes += uint64(len(payload))
	dst := n.sockets[to]
	if dst == nil || !n.canReach(s.node, dst.node) {
		t.Lost++
		n.mu.Unlock()
		return
	}
	if n.holdIfClogged(s, dst, payload) {
		n.mu.Unlock()
		return
	}
	rng := n.linkRandom(link{s.node, dst.node})
	if n.cfg.Loss > 0 && rng.Float64() < n.cfg.Loss {
		t.Lost++
		n.mu.Unlock()
		return
	}
	copies := 1
	if n.cfg.Duplicate > 0 && rng.Float64() < n.cfg.Duplicate {
		copies = 2
	}
	var due [2]time.Time
	now := time.Now()
	for i := range copies {
		d := n.cfg.Delay(s.node, dst.node)
		if n.cfg.Jitter > 0 {
			d += time.Duration(rng.Float64() * n.cfg.Jitter * float64(d))
		}
		due[i] = now.Add(d + n.slow[dst.node]).Round(arrivalStep)
	}
	n.mu.Unlock()
	for i := range copies {
		dst.enqueuePacket(packet{from: s.udp, due: due[i], payload: payload})
	}
}

func (n *network) canReach(from, to int) bool {
	return !n.mute[from] && !n.mute[to] && n.side[from] == n.side[to] && !n.cut[link{from, to}]
}

func (n *network) linkRandom(l link) *rand.Rand {
	rng := n.streams[l]
	if rng == nil {
		rng = rand.New(rand.NewPCG(n.seed, uint64(l.from)<<32|uint64(l.to)))
		n.streams[l] = rng
	}
	return rng
}

func (n *network) withLock(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

// WAN returns a network whose nodes are spread over the regions of a fleet, by the seed.
func WAN(nodes int, seed uint64) NetConfig {
	at := regions.Places(nodes, seed)
	return NetConfig{
		Delay:  func(from, to int) time.Duration { return regions.RoundTrip(at[from], at[to]) / 2 },
		Jitter: regions.Jitter,
	}
}
