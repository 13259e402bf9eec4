package des

import (
	"bytes"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/gossip"
)

// gossipEnv adapts the simulated network to gossip.Env.
type gossipEnv struct{ *Sim }

// Send puts a packet on a stream, where loss only delays it. A damaged packet bypasses the router.
func (c gossipEnv) Send(p gossip.Packet, size int) (time.Duration, bool) {
	s := c.Sim
	class := GossipControl
	if p.Kind == gossip.Payload {
		class = p.Msgs[0].Load.(gossipPayload).trafficClass()
	}
	if !s.net.canReachBothWays(p.From, p.To) {
		s.net.countTraffic(class, size)
		return 0, false
	}
	d := s.streamDelay(class, size, p.From, p.To)
	if p.Kind == gossip.Payload && s.net.drawChance(s.net.Damage, p.From, p.To) {
		if b, ok := p.Msgs[0].Load.(*batch); ok {
			s.pushEvent(event{
				at: s.now + d, kind: evGossip, node: p.To, from: p.From, a: int64(len(b.vs)),
				load: damaged{b, s.net.nextDraw(p.From, p.To)},
			})
		}
		return 0, false
	}
	return s.now + d, true
}

// At schedules the arrival of a packet.
func (c gossipEnv) At(at time.Duration, p gossip.Packet) {
	e := event{at: at, node: p.To, from: p.From, a: int64(p.Kind), b: int64(len(p.Msgs)), load: p}
	switch p.Kind {
	case gossip.Beat:
		e.kind, e.life = evBeat, c.nodes[p.To].life
	case gossip.Payload:
		e.kind = p.Msgs[0].Load.(gossipPayload).eventKind()
		if c.cfg.Mutant == HearsLate {
			e.at += 100 * time.Millisecond
		}
	default:
		e.kind = evControl
	}
	c.pushEvent(e)
}

// Deliver hands a new message to a node.
func (c gossipEnv) Deliver(from, to int32, m *gossip.Message) bool {
	return m.Load.(gossipPayload).deliverTo(c.nodes[to], from)
}

// Near returns the minimum delay between two nodes.
func (c gossipEnv) Near(a, b int32) time.Duration { return c.net.minDelay(a, b) }

type gossipPayload interface {
	trafficClass() Class
	eventKind() eventKind
	// deliverTo makes n process the payload, and reports whether n forwards it.
	deliverTo(n *node, from int32) bool
}

func (n *node) gossipToAll(what gossipPayload, size int) {
	n.sim.routers.Publish(n.sim.now, n.i, &gossip.Message{Load: what, Size: size})
}

// gossipTo sends a payload to the given nodes, connected or not.
func (n *node) gossipTo(what gossipPayload, size int, to []int32) {
	n.sim.routers.PublishTo(n.sim.now, n.i, &gossip.Message{Load: what, Size: size}, to)
}

// gossipBatch is the number of statements in one message (crdt).
const gossipBatch = 64

// damaged is a copy of a batch with one flipped bit.
type damaged struct {
	*batch
	bit uint64
}

func (*batch) trafficClass() Class  { return Gossip }
func (*batch) eventKind() eventKind { return evGossip }

func (n *node) publishBatch(b batch) {
	n.gossipToAll(&b, b.size)
	if n.sim.cfg.Mutant == TellsTwice {
		n.gossipToAll(&b, b.size)
	}
}

// deliverTo merges the statements, and forwards them if any was new.
func (b *batch) deliverTo(n *node, from int32) bool {
	out := n.sim.mutateMerge(*b, n.receiveBatch(*b))
	for i, err := range out.errs {
		if n.sim.involvesLiar(from, b.vs[i]) {
			continue
		}
		if err != nil && !crdt.Transient(err) {
			n.sim.reportBroken(Believed, "%v: an honest statement is refused: %v", n, err)
			return false
		}
	}
	if len(out.news) > 0 {
		n.sim.firsts++
	} else if n.sim.nodes[from].isLiar {
		n.sim.Seen["a replayed statement was nothing new"]++
	}
	return len(out.news) > 0 || n.sim.cfg.Mutant == TellsTwice
}

func (n *node) receiveGossip(e *event) {
	switch m := e.load.(type) {
	case damaged:
		n.receiveDamaged(m)
	case forged:
		n.receiveForged(m)
	case gossip.Packet:
		n.sim.routers.Handle(n.sim.now, m)
	}
}

// receiveDamaged checks that a message with a flipped bit is rejected.
func (n *node) receiveDamaged(d damaged) {
	raw := bytes.Clone(d.vs[0].Statement().Raw)
	bit := d.bit % uint64(8*len(raw))
	raw[bit/8] ^= 1 << (bit % 8)
	if v, err := stmt.Check(raw, n.sim.network); err == nil {
		n.sim.reportBroken(Refused, "%v: accepts a damaged %s statement", n, v.Statement().Kind)
	}
	n.sim.Seen["a damaged message was refused"]++
}
