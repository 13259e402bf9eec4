package des

import (
	"bytes"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/sim/gossip"
)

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
		n.sim.mesh.Handle(n.sim.now, m)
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
