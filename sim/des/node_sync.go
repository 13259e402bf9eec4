package des

import (
	"bytes"
	"io"
	"iter"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

type syncResult struct {
	batch
	done  bool          // the session ended successfully
	began time.Duration // on the initiator's clock
}

// syncWithPeer runs an anti-entropy session with peer. If peer is -1, it picks a connected peer,
// and schedules the next such session after about SyncInterval.
func (n *node) syncWithPeer(peer int32) {
	s := n.sim
	if peer < 0 {
		n.schedule(s.cfg.SyncInterval/2+time.Duration(n.rng.Int64N(int64(s.cfg.SyncInterval))), evSync, -1, 0, nil)
		most := s.routers.Degree(n.i)
		if most == 0 {
			n.proceedAlone()
			return
		}
		peer = s.routers.Peer(n.i, n.rng.IntN(most))
	}
	if s.cfg.Mutant == AsksNobody && n.isSynced {
		return
	}
	p := s.nodes[peer]
	if !p.isUp || p.isAsleep(s.now) || !s.net.canReachBothWays(n.i, peer) {
		if alone := s.now - n.syncWantedAt; alone >= giveUpAfter || alone >= aloneAfter && n.isAlone() {
			n.proceedAlone()
		} else if !n.isSynced {
			n.schedule(time.Second, evSync, int64(peer), 0, nil)
		}
		return
	}
	var toPeer, toUs []stmt.Verified
	var way time.Duration
	frames := func(size int, from, to int32) { way += s.streamDelay(AntiEntropy, size, from, to) }
	if n.shared == p.shared {
		// With equal states a real session ends after two frames.
		frames(equalFrame, n.i, peer)
		frames(equalFrame, peer, n.i)
	} else {
		toUs, toPeer = s.runSyncSession(n, p, frames)
	}
	if len(toPeer) > 0 {
		s.pushEvent(event{at: s.now + way, node: peer, from: n.i, kind: evGive, a: int64(len(toPeer)), load: &syncResult{batch: newBatch(toPeer)}})
	}
	s.pushEvent(event{
		at: s.now + way, node: n.i, from: peer, kind: evGive, a: int64(len(toUs)), load: &syncResult{batch: newBatch(toUs), done: true, began: n.bootTime()},
	})
}

// equalFrame is the size of a frame with a count and a digest.
const equalFrame = 46

// isAlone reports whether all of n's connected and remembered peers are unreachable.
func (n *node) isAlone() bool {
	isNear := func(o int32) bool { return n.sim.nodes[o].isUp && n.sim.net.canReach(n.i, o) }
	return !slices.ContainsFunc(append(n.sim.routers.Peers(n.i), n.links...), isNear)
}

func (n *node) proceedAlone() {
	n.syncedAt = n.bootTime()
	if n.isTwinCheckDone(n.syncedAt, true) {
		n.markSynced()
	}
}

func (n *node) markSynced() {
	if !n.isSynced {
		n.isSynced = true
		n.requestPlan()
	}
}

// receiveSyncResult merges what a session brought. Its traffic is already counted.
func (n *node) receiveSyncResult(e *event) {
	g := e.load.(*syncResult)
	if len(g.vs) > 0 {
		out := n.receiveBatch(g.batch)
		n.sim.Seen["statements repaired by anti-entropy"] += len(out.news)
	}
	if g.done {
		n.syncedAt = max(n.syncedAt, g.began)
	}
	if !g.done || g.began < n.wokeAt || n.isSynced {
		return
	}
	if n.isTwinCheckDone(g.began, false) {
		n.markSynced()
	} else {
		n.schedule(time.Second, evSync, int64(e.from), 0, nil)
	}
}

// runSyncSession runs one anti-entropy session that a initiates with b, and returns what each
// receives.
func (s *Sim) runSyncSession(a, b *node, frame func(size int, from, to int32)) (forA, forB []stmt.Verified) {
	collect := func(to *[]stmt.Verified) func([][]byte) error {
		return func(raws [][]byte) error {
			for _, raw := range raws {
				v, err := s.pool.verifyOnce(raw)
				if err != nil {
					return err
				}
				*to = append(*to, v)
			}
			return nil
		}
	}
	var there, back bytes.Buffer
	var answer error
	over := false // a has finished sending
	resume, stop := iter.Pull(func(yield func(struct{}) bool) {
		rw := &streamEnd{in: &there, out: &back, wait: func() bool { return !over && yield(struct{}{}) }}
		rw.sent = func(size int) { frame(size, b.i, a.i) }
		_, answer = b.shared.state.Converse(rw, false, collect(&forB))
	})
	defer stop()
	rw := &streamEnd{in: &back, out: &there, wait: func() bool {
		_, more := resume()
		return more || back.Len() > 0
	}}
	rw.sent = func(size int) { frame(size, a.i, b.i) }
	if _, err := a.shared.state.Converse(rw, true, collect(&forA)); err != nil {
		s.engineError("anti-entropy of %v with %v: %v", a, b, err)
	}
	over = true
	resume()
	if answer != nil {
		s.engineError("anti-entropy of %v with %v: the answer: %v", a, b, answer)
	}
	return forA, forB
}

// initialSyncPeers is how many peers a node synchronises with after a start or sleep.
const initialSyncPeers = 8

func (n *node) scheduleInitialSyncs() {
	for _, o := range n.links[:min(initialSyncPeers, len(n.links))] {
		n.schedule(Range{200 * time.Millisecond, time.Second}.draw(n.rng), evSync, int64(o), 0, nil)
	}
}

// streamEnd is one end of a stream that exists within one event. A read that finds no data lets the
// other end run.
type streamEnd struct {
	in, out *bytes.Buffer
	wait    func() bool // returns false if no more data will come
	sent    func(size int)
}

func (c *streamEnd) Read(p []byte) (int, error) {
	for c.in.Len() == 0 {
		if !c.wait() {
			return 0, io.ErrUnexpectedEOF
		}
	}
	return c.in.Read(p)
}

// Write sends one frame. The protocol writes each frame in one call.
func (c *streamEnd) Write(p []byte) (int, error) {
	c.sent(len(p))
	return c.out.Write(p)
}
