package des

import (
	"time"

	"github.com/formthefog/formation/crdt/live"
	"github.com/formthefog/formation/crdt/stmt"
)

// peersEvery is the number of ticks between updates of the peer list, and viaTimeout the timeout of
// an indirect probe (cmd/internal/node/replicas/reconcile).
const (
	peersEvery = 4
	viaTimeout = probeTimeout + time.Second
)

type indirectProbe struct {
	asker  int32
	target int32
	asked  int64 // when the asker sent its request
}

// Sizes of probe messages, in bytes.
const (
	pingSize   = 8
	viaSize    = 32
	answerSize = 1
)

func (n *node) tickDetector() {
	n.schedule(probeTick, evTick, 0, 0, nil)
	if n.ticks%peersEvery == 0 && n.isDetectorStale {
		n.isDetectorStale, n.roster = false, n.currentView().roster
		n.stepDetector(live.Peers{All: n.roster.keys, Interest: n.interest, Epochs: n.roster.epochs})
		for k := range n.dead { // any order: entries are independent
			if n.detector.Status(k).State != live.Dead {
				delete(n.dead, k)
				n.deadVer++
			}
		}
	}
	n.ticks++
	n.stepDetector(live.Tick{})
	n.stepLeases()
}

func (n *node) bootTime() time.Duration { return n.clock.readAt(n.sim.now) }

func (n *node) stepDetector(ev live.Event) {
	if c, ok := ev.(live.Contact); ok {
		n.planOnFirstContact(c.Key)
	}
	n.steppedAt = n.bootTime()
	for _, e := range n.detector.Step(n.steppedAt, ev) {
		switch e := e.(type) {
		case live.Ping:
			n.sendProbeMessage(Probes, pingSize, evPing, n.sim.index[e.To], int64(n.sim.now), 0)
		case live.PingReq:
			for _, k := range e.Via {
				n.sendProbeMessage(Probes, viaSize, evVia, n.sim.index[k], int64(n.sim.index[e.Target]), int64(n.sim.now))
			}
		case live.Tell:
			n.publishHint(e.Hint)
		case live.Changed:
			n.recordLiveness(e)
		default:
			n.sim.engineError("%v: the detector's effect %T is not implemented", n, e)
		}
	}
}

func (n *node) sendProbeMessage(class Class, size int, k eventKind, to int32, a, b int64) {
	n.sim.sendDatagram(class, size, event{kind: k, node: to, from: n.i, a: a, b: b})
}

func (n *node) recordContact(i int32) { n.stepDetector(live.Contact{Key: n.sim.nodes[i].key}) }

// planOnFirstContact plans again when a peer is first heard from, because it may be a voter.
func (n *node) planOnFirstContact(k stmt.Key) {
	if !n.sim.hasContracts {
		return
	}
	if s := n.detector.Status(k); s.Contact == 0 && s.State != live.Dead {
		n.requestPlan()
	}
}

// seesNode reports whether a node has been heard from and is not confirmed dead.
func (n *node) seesNode(k stmt.Key) bool {
	s := n.detector.Status(k)
	return n.bootTime()-n.steppedAt <= sleepGap && s.Contact != 0 && s.State != live.Dead
}

func (n *node) recordLiveness(e live.Changed) {
	_, was := n.dead[e.Key]
	switch e.State {
	case live.Dead:
		n.dead[e.Key] = n.bootTime()
		if !was { // otherwise only the time of death changes
			n.sim.recordConfirmedDeath(n, e.Key)
		}
	case live.Alive:
		delete(n.dead, e.Key)
	}
	if was != (e.State == live.Dead) {
		n.deadVer++
		n.requestPlan()
	}
}

func (n *node) handleProbeMessage(e *event) {
	switch e.kind {
	case evPing:
		n.recordContact(e.from)
		n.sendProbeMessage(Probes, pingSize, evEcho, e.from, e.a, e.b)
	case evEcho:
		if e.b == 0 {
			if int64(n.sim.now)-e.a < int64(probeTimeout) {
				n.recordContact(e.from)
			}
			return
		}
		if v, ok := n.vias[e.b]; ok {
			delete(n.vias, e.b)
			n.sendProbeMessage(Probes, answerSize, evViaEcho, v.asker, int64(v.target), v.asked<<1|1)
		}
	case evVia:
		n.lastVia++
		n.vias[n.lastVia] = indirectProbe{asker: e.from, target: int32(e.a), asked: e.b}
		n.schedule(probeTimeout, evViaEnd, n.lastVia, 0, nil)
		n.sendProbeMessage(Probes, pingSize, evPing, int32(e.a), int64(n.sim.now), n.lastVia)
	case evViaEcho:
		if int64(n.sim.now)-e.b>>1 < int64(viaTimeout) {
			n.recordContact(e.from)
			if e.b&1 == 1 {
				n.recordContact(int32(e.a))
			}
		}
	}
}

// failIndirectProbe answers that the target of an indirect probe did not respond.
func (n *node) failIndirectProbe(nonce int64) {
	if v, ok := n.vias[nonce]; ok {
		delete(n.vias, nonce)
		n.sendProbeMessage(Probes, answerSize, evViaEcho, v.asker, int64(v.target), v.asked<<1)
	}
}

// hintSize is the size of a signed hint (docs/reference/wire.md).
const hintSize = 240

// hintPayload is a hint in transit. It is not signed, because simulated nodes do not lie in hints.
type hintPayload struct{ live.Heard }

func (*hintPayload) trafficClass() Class  { return Hints }
func (*hintPayload) eventKind() eventKind { return evHint }

func (r *hintPayload) deliverTo(n *node, _ int32) bool {
	n.stepDetector(r.Heard)
	return true
}

func (n *node) publishHint(h live.Hint) {
	n.sim.Seen["a hint was told"]++
	n.gossipToAll(&hintPayload{live.Heard{From: n.key, Hint: h}}, hintSize)
}
