package p2p

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/event"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"

	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// dialTimeout limits one dial, including admission.
	dialTimeout = 10 * time.Second
	// fillDelay lets a new connection settle before the DHT is asked for more peers. fillEvery is
	// the pause after a lookup that ran less than fillDelay ago.
	fillDelay = time.Second
	fillEvery = time.Minute
	fillTime  = 20 * time.Second
	// trimEvery is how often the traffic counters of idle peers and protocols are dropped.
	trimEvery = time.Hour
)

// redialer drives the address book. It redials lost peers, saves known peers, and asks the DHT for
// more while there are few.
type redialer struct {
	n       *Node
	mu      sync.Mutex
	book    *addressBook
	changed chan struct{} // wake-up: the book changed

	failures lastFailures[error] // of dials
}

// updateBook runs f on the book and wakes the loop.
func (r *redialer) updateBook(f func(b *addressBook, now time.Time)) {
	r.mu.Lock()
	f(r.book, time.Now())
	r.mu.Unlock()
	wakeup.Send(r.changed)
}

// run sleeps until an event or a deadline. An idle, connected node wakes only for the hourly trim.
func (r *redialer) run(ctx context.Context) error {
	var lastFill, lastTrim, dirtySince time.Time
	filledFor := -1
	lastTrim = time.Now()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		if !wakeup.WaitEither(ctx, r.changed, timer.C) {
			r.saveBook()
			return nil
		}
		if ctx.Err() != nil {
			continue
		}
		r.mu.Lock()
		now := time.Now()
		dial, next := r.book.planDials(now)
		connected, dirty := r.book.countConnected(), r.book.dirty
		r.mu.Unlock()
		soonest := func(t time.Time) {
			if next.IsZero() || t.Before(next) {
				next = t
			}
		}
		for _, pi := range dial {
			r.n.tasks.run(func() { r.dialPeer(pi) })
		}
		if dirty && r.n.cfg.Dir != "" {
			if dirtySince.IsZero() {
				dirtySince = now
			}
			if due := dirtySince.Add(r.n.tune.save); now.Before(due) {
				soonest(due)
			} else {
				r.saveBook()
				dirtySince = time.Time{}
			}
		}
		// Look for more peers only after the number of peers has changed.
		if !r.n.cfg.ClientOnly && connected > 0 && connected < wantPeers && connected != filledFor {
			wait := fillDelay
			if filledFor >= 0 && now.Sub(lastFill) < fillDelay {
				wait = fillEvery
			}
			switch due := lastFill.Add(wait); {
			case lastFill.IsZero():
				lastFill = now
				soonest(now.Add(fillDelay))
			case now.Before(due):
				soonest(due)
			default:
				lastFill, filledFor = now, connected
				r.n.tasks.run(func() { r.findMorePeers() })
			}
		}
		if now.Sub(lastTrim) >= trimEvery {
			lastTrim = now
			r.n.bytes.TrimIdle(now.Add(-trimEvery))
		}
		soonest(lastTrim.Add(trimEvery))
		timer.Reset(max(time.Until(next), 10*time.Millisecond))
	}
}

func (r *redialer) dialPeer(pi peer.AddrInfo) {
	ctx, cancel := context.WithTimeout(r.n.ctx, dialTimeout)
	defer cancel()
	clearDialBackoff(r.n.inner, pi.ID)
	err := r.n.host.Connect(ctx, pi)
	r.failures.record(pi.ID, err)
	if err != nil && r.n.ctx.Err() == nil {
		r.n.log.Debug("dial failed", "peer", pi.ID, "err", err)
	}
	r.updateBook(func(b *addressBook, now time.Time) {
		if err != nil {
			b.markDialFailed(pi.ID, now, errors.Is(err, ErrRefused))
			return
		}
		b.markDialSucceeded(pi.ID, now)
	})
}

// findMorePeers looks up this node's own ID in the DHT, which connects to the peers on the way.
func (r *redialer) findMorePeers() {
	ctx, cancel := context.WithTimeout(r.n.ctx, fillTime)
	defer cancel()
	found, err := r.n.dht.GetClosestPeers(ctx, string(r.n.ID()))
	if err != nil {
		r.n.log.Debug("walk the DHT", "err", err)
	}
	for _, p := range found {
		if addrs := r.n.inner.Peerstore().Addrs(p); len(addrs) > 0 {
			r.updateBook(func(b *addressBook, _ time.Time) { b.offerPeer(peer.AddrInfo{ID: p, Addrs: addrs}) })
		}
	}
}

func (r *redialer) saveBook() {
	if r.n.cfg.Dir == "" {
		return
	}
	r.mu.Lock()
	peers := r.book.exportPeers(time.Now())
	r.book.dirty = false
	r.mu.Unlock()
	if err := savePeers(r.n.cfg.Dir, r.n.cfg.Network, peers); err != nil {
		r.n.log.Warn("cannot save the known peers", "err", err)
	}
}

// watchIdentify records the listen addresses that connected peers report.
func (n *Node) watchIdentify(ctx context.Context) error {
	sub, err := n.inner.EventBus().Subscribe(new(event.EvtPeerIdentificationCompleted))
	if err != nil {
		return err
	}
	defer sub.Close() // fails only if the bus is already closed
	for e := range wakeup.Values(ctx, sub.Out()) {
		if ev, ok := e.(event.EvtPeerIdentificationCompleted); ok {
			pi := peer.AddrInfo{ID: ev.Peer, Addrs: stableAddrs(ev.ListenAddrs)}
			n.redial.updateBook(func(b *addressBook, _ time.Time) { b.updateAddrs(pi) })
		}
	}
	return nil
}

// stableAddrs returns up to maxAddrs addresses. It omits relay addresses, which change often.
func stableAddrs(addrs []ma.Multiaddr) []ma.Multiaddr {
	direct := slices.DeleteFunc(slices.Clone(addrs), isRelayAddr)
	return direct[:min(len(direct), maxAddrs)]
}

// peerUp is called when a peer becomes admitted, peerDown when its last admitted connection closes.
func (n *Node) peerUp(p peer.ID) {
	client := n.gate.isClient(p)
	n.log.Info("peer connected", "peer", p, "client", client)
	if client || n.cfg.ClientOnly {
		return
	}
	wakeup.Send(n.joined)
	pi := peer.AddrInfo{ID: p, Addrs: stableAddrs(n.inner.Peerstore().Addrs(p))}
	n.redial.updateBook(func(b *addressBook, now time.Time) { b.markConnected(pi, now) })
	if c := n.gate.admittedConn(p, true); c != nil {
		n.tasks.run(func() { n.measureRTT(p, c) })
	} else { // the peer disconnected before it was recorded
		n.recordLoss(p)
	}
}

func (n *Node) peerDown(p peer.ID) {
	n.log.Info("peer disconnected", "peer", p)
	n.rtts.forgetPeer(p)
	n.recordLoss(p)
}

// recordLoss schedules a redial, unless the peer has a new connection already. Such a dial would
// succeed at once without a new admission, and so repeat without end.
func (n *Node) recordLoss(p peer.ID) {
	n.redial.updateBook(func(b *addressBook, now time.Time) {
		if n.gate.admittedConn(p, true) == nil {
			b.markDisconnected(p, now)
		}
	})
}

// notifiee receives the host's connection events.
type notifiee struct{ n *Node }

func (notifiee) Listen(network.Network, ma.Multiaddr)      {}
func (notifiee) ListenClose(network.Network, ma.Multiaddr) {}

func (f notifiee) Connected(_ network.Network, c network.Conn) {
	f.n.gate.addConn(c)
	f.n.tasks.run(func() { f.n.runAdmission(c) })
}

func (f notifiee) Disconnected(_ network.Network, c network.Conn) {
	down, wasIn := f.n.gate.removeConn(c)
	p := c.RemotePeer()
	if wasIn {
		// Release in another goroutine, because Admit may be running for another connection.
		if !f.n.tasks.run(func() { f.n.releaseAdmission(p) }) {
			f.n.releaseAdmission(p)
		}
	}
	if down {
		f.n.peerDown(p)
	}
}
