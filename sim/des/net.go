package des

import (
	"maps"
	"slices"
	"time"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/chance"
	"github.com/formthefog/formation/sim/gossip"
	"github.com/formthefog/formation/sim/regions"
)

// NetConfig configures the network. Probabilities are per message.
type NetConfig struct {
	Delay Range // one way, drawn once per pair of nodes
	// Regions places the nodes in the regions of a real fleet (package regions). Their distances
	// then replace Delay.
	Regions   bool
	Jitter    float64 // each message takes up to this fraction longer
	Loss      float64
	Duplicate float64
	Damage    float64 // one bit of a gossip message flips
}

// Class is the purpose of a message.
type Class uint8

// The classes of messages.
const (
	Probes Class = iota
	Hints
	Gossip
	AntiEntropy
	Leases        // and the messages about copies
	GossipControl // control messages of the gossip routers
	Classes       // the number of classes
)

func (c Class) String() string {
	return [...]string{"probes", "hints", "gossip", "anti-entropy", "leases", "gossip control"}[c]
}

// Traffic counts sent messages and bytes.
type Traffic struct{ Messages, Bytes uint64 }

// overhead is the size of the IP, UDP and QUIC headers of a message.
const overhead = 60

type pair struct{ from, to int32 }

// network determines which nodes reach each other, and how fast.
type network struct {
	NetConfig
	seed   uint64
	sent   []linkCounter // by sender: the number of draws on each of its links
	region []int         // the region of each node
	side   []int32
	sides  int // of the partition
	cut    map[pair]bool
	extra  []time.Duration // extra delay of each slow node
	total  [Classes]Traffic
	behind map[int32]bool   // nodes behind a NAT
	relays func(int32) bool // whether a node can be a relay
	ver    uint64           // raised when reachability changes

	ownDice bool // the mutant OwnDice
}

func newNetwork(cfg NetConfig, seed uint64) *network {
	return &network{NetConfig: cfg, seed: seed, cut: map[pair]bool{}, behind: map[int32]bool{}}
}

func (n *network) addNode() {
	n.sent = append(n.sent, linkCounter{})
	n.region = append(n.region, regions.Pick(chance.Unit(chance.Draw(n.seed, useRegion, uint64(len(n.region))))))
	n.side = append(n.side, 0)
	n.extra = append(n.extra, 0)
}

func (n *network) canReach(from, to int32) bool {
	if n.needsRelay(from, to) {
		_, ok := n.findRelay(from, to)
		return ok
	}
	return n.reachesDirectly(from, to)
}

func (n *network) isSplit() bool { return n.sides > 1 || len(n.cut) > 0 }

func (n *network) canReachBothWays(a, b int32) bool { return n.canReach(a, b) && n.canReach(b, a) }

func (n *network) nextDraw(from, to int32) uint64 {
	if n.ownDice {
		return chance.Draw(n.seed, useLink, ownDiceDraws.Add(1))
	}
	return chance.Draw(n.seed, useLink, uint64(from), uint64(to), uint64(n.sent[from].increment(to)))
}

// minDelay returns the one-way delay without jitter or loss.
func (n *network) minDelay(a, b int32) time.Duration {
	if n.needsRelay(a, b) {
		if r, ok := n.findRelay(a, b); ok {
			return n.directDelay(a, r) + n.directDelay(r, b)
		}
	}
	return n.directDelay(a, b)
}

func (n *network) directDelay(a, b int32) time.Duration {
	if n.Regions {
		return regions.RoundTrip(n.region[a], n.region[b]) / 2
	}
	return n.Delay.fromHash(chance.Draw(n.seed, useDelay, uint64(min(a, b)), uint64(max(a, b))))
}

// Region returns the region of a node, or "" if the run has no regions.
func (s *Sim) Region(i int) string {
	if !s.net.Regions {
		return ""
	}
	return regions.Of(s.net.region[i]).Name
}

func (n *network) drawDelay(from, to int32) time.Duration {
	base := n.minDelay(from, to)
	return base + time.Duration(n.Jitter*chance.Unit(n.nextDraw(from, to))*float64(base)) + n.extra[to]
}

// drawChance reports whether an event of probability p happens to a message.
func (n *network) drawChance(p float64, from, to int32) bool {
	return p > 0 && chance.Unit(n.nextDraw(from, to)) < p
}

func (n *network) countTraffic(class Class, size int) {
	n.total[class].Messages++
	n.total[class].Bytes += uint64(size + overhead)
}

// sendDatagram sends e as a datagram of size bytes, which may be lost or duplicated.
func (s *Sim) sendDatagram(class Class, size int, e event) {
	n := s.net
	n.countTraffic(class, size)
	if !n.canReach(e.from, e.node) || n.drawChance(n.Loss, e.from, e.node) {
		return
	}
	e.at = s.now + n.drawDelay(e.from, e.node)
	s.pushEvent(e)
	if n.drawChance(n.Duplicate, e.from, e.node) {
		e.at = s.now + n.drawDelay(e.from, e.node)
		s.pushEvent(e)
	}
}

// streamDelay counts size bytes as sent on a stream, and draws their delay. Loss only adds delay.
func (s *Sim) streamDelay(class Class, size int, from, to int32) time.Duration {
	n := s.net
	n.countTraffic(class, size)
	d := n.drawDelay(from, to)
	wait := gossip.Retry(n.minDelay(from, to))
	for range 8 {
		if !n.drawChance(n.Loss, from, to) {
			break
		}
		d, wait = d+wait, 2*wait
	}
	return d
}

// Behind puts nodes behind NATs that hole punching cannot cross. Two such nodes reach each other
// only through a relay: a running node that is not behind a NAT (docs/reference/wire.md).
func (s *Sim) Behind(nodes ...int) {
	for _, i := range nodes {
		s.net.behind[int32(i)] = true
		s.Seen["a node is behind a NAT"]++
	}
	s.net.relays = func(i int32) bool { return s.nodes[i].isUp && !s.nodes[i].isAsleep(s.now) && !s.net.behind[i] }
}

func (n *network) needsRelay(a, b int32) bool { return len(n.behind) > 0 && n.behind[a] && n.behind[b] }

// findRelay returns a relay that both a and b reach, if there is one. A lost circuit is replaced
// instantly.
func (n *network) findRelay(a, b int32) (int32, bool) {
	total := len(n.side)
	at := int(chance.Draw(n.seed, useRelay, uint64(min(a, b)), uint64(max(a, b))) % uint64(total))
	for k := range total {
		r := int32((at + k) % total)
		if n.relays(r) && n.reachesDirectly(a, r) && n.reachesDirectly(r, b) && n.reachesDirectly(b, r) && n.reachesDirectly(r, a) {
			return r, true
		}
	}
	return 0, false
}

// reachesDirectly reports whether messages get from one node to another without a relay.
func (n *network) reachesDirectly(from, to int32) bool {
	return n.side[from] == n.side[to] && (len(n.cut) == 0 || !n.cut[pair{from, to}])
}

// NATs returns the nodes that are behind a NAT, ascending.
func (s *Sim) NATs() []int {
	return lists.Map(slices.Sorted(maps.Keys(s.net.behind)), func(i int32) int { return int(i) })
}
