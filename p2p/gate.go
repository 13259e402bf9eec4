package p2p

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/wakeup"
)

// gate tracks, for each connection, which side has admitted the other. It starts no goroutine and
// makes no callback while it holds its lock.
//
// The two directions are separate on purpose. A peer may open streams as soon as this node admits
// it, and this node opens streams only after the peer confirms its own admission. Neither side has
// to guess what the other knows.
type gate struct {
	mu    sync.Mutex
	peers map[peer.ID]*gatePeer
}

// gatePeer exists while it has connections, holders or refs. gate.mu protects all fields but admit.
type gatePeer struct {
	admit   sync.Mutex            // serialises Admission.Admit and Gone
	conns   map[string]*connState // by connection ID
	refs    int
	holders int           // connections that Admit accepted; see Node.releaseAdmission
	changed chan struct{} // closed and replaced on every change
	last    error         // why the latest connection failed
}

// connState is the admission state of one connection. gate.mu protects its fields.
type connState struct {
	conn      network.Conn
	helloSeen bool  // the one allowed hello was received
	in        bool  // this node admitted the peer
	out       bool  // the peer admitted this node
	client    bool  // the peer is a client
	refusal   error // the refusal that is being delivered
	failed    error
	since     time.Time     // when in and out both became true
	done      chan struct{} // closed on admission or failure

	tcpDialled time.Time // see claimTCPDial
}

func (p *connState) isAdmitted() bool { return p.in && p.out && p.failed == nil }

func newGate() *gate { return &gate{peers: make(map[peer.ID]*gatePeer)} }

// retainPeer returns the peer's entry and keeps it until releasePeer.
func (g *gate) retainPeer(p peer.ID) *gatePeer {
	g.mu.Lock()
	defer g.mu.Unlock()
	gp := g.ensurePeer(p)
	gp.refs++
	return gp
}

func (g *gate) releasePeer(p peer.ID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.peers[p].refs--
	g.deleteIfUnused(p)
}

// addHolders changes the number of holders and returns the result. The caller has retained the peer
// and holds its admit lock.
func (g *gate) addHolders(p peer.ID, more int) int {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.peers[p].holders += more
	return g.peers[p].holders
}

func (g *gate) ensurePeer(p peer.ID) *gatePeer {
	gp := g.peers[p]
	if gp == nil {
		gp = &gatePeer{conns: make(map[string]*connState), changed: make(chan struct{})}
		g.peers[p] = gp
	}
	return gp
}

func (g *gate) deleteIfUnused(p peer.ID) {
	if gp := g.peers[p]; gp != nil && gp.refs == 0 && gp.holders == 0 && len(gp.conns) == 0 {
		delete(g.peers, p)
	}
}

// notifyWaiters wakes the peer's waiters, and closes pr.done if the admission is decided.
func (gp *gatePeer) notifyWaiters(pr *connState) {
	if pr != nil && (pr.isAdmitted() || pr.failed != nil) && !wakeup.IsClosed(pr.done) {
		close(pr.done)
	}
	close(gp.changed)
	gp.changed = make(chan struct{})
}

// addConn registers a connection, or returns its existing state. It returns nil for a closed
// connection, whose close event may already have passed.
func (g *gate) addConn(c network.Conn) *connState {
	g.mu.Lock()
	defer g.mu.Unlock()
	if pr := g.findConn(c); pr != nil || c.IsClosed() {
		return pr
	}
	gp := g.ensurePeer(c.RemotePeer())
	pr := &connState{conn: c, done: make(chan struct{})}
	gp.conns[c.ID()] = pr
	gp.notifyWaiters(pr)
	return pr
}

// removeConn forgets a closed connection. down is true if it was the peer's last admitted
// connection. wasIn is true if this node had admitted the peer on it.
func (g *gate) removeConn(c network.Conn) (down, wasIn bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	pr := g.findConn(c)
	if pr == nil {
		return false, false
	}
	p := c.RemotePeer()
	gp := g.peers[p]
	was := pr.isAdmitted()
	if pr.failed == nil && !was {
		if pr.failed = pr.refusal; pr.failed == nil {
			pr.failed = fmt.Errorf("connection to %s closed before it was admitted", p)
		}
		gp.last = pr.failed
	}
	delete(gp.conns, c.ID())
	gp.notifyWaiters(pr)
	down = was && gp.bestConn(true) == nil
	g.deleteIfUnused(p)
	return down, pr.in
}

// claimHello reserves the one hello that a connection may present.
func (g *gate) claimHello(c network.Conn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	pr := g.findConn(c)
	if pr == nil || pr.helloSeen || pr.failed != nil {
		return false
	}
	pr.helloSeen = true
	return true
}

func (g *gate) findConn(c network.Conn) *connState {
	if gp := g.peers[c.RemotePeer()]; gp != nil {
		return gp.conns[c.ID()]
	}
	return nil
}

// recordAdmission records one direction of admission. up is true if this is now the peer's only
// admitted connection. live is false if the connection has already closed or failed.
func (g *gate) recordAdmission(c network.Conn, in bool, client bool, now time.Time) (up, live bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	pr := g.findConn(c)
	if pr == nil || pr.failed != nil {
		return false, false
	}
	gp := g.peers[c.RemotePeer()]
	before := gp.bestConn(true) != nil
	if in {
		pr.in, pr.client = true, client
	} else {
		pr.out = true
	}
	if pr.isAdmitted() {
		pr.since = now
		gp.last = nil
	}
	gp.notifyWaiters(pr)
	return !before && pr.isAdmitted(), true
}

// recordRefusal keeps the reason in case the connection closes before markFailed is called.
func (g *gate) recordRefusal(c network.Conn, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if pr := g.findConn(c); pr != nil {
		pr.refusal = err
	}
}

// markFailed records that a connection will not be admitted. It does not override an earlier error
// or admission.
func (g *gate) markFailed(c network.Conn, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	pr := g.findConn(c)
	if pr == nil || pr.failed != nil || pr.isAdmitted() {
		return
	}
	if pr.refusal != nil && !errors.Is(err, ErrRefused) {
		err = pr.refusal // the peer read the refusal and closed first
	}
	pr.failed = err
	gp := g.peers[c.RemotePeer()]
	gp.last = err
	gp.notifyWaiters(pr)
}

// mayOpen reports whether this node admitted the peer on c.
func (g *gate) mayOpen(c network.Conn) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	pr := g.findConn(c)
	return pr != nil && pr.in && pr.failed == nil
}

// hasAdmitted reports whether this node admitted the peer on any connection.
func (g *gate) hasAdmitted(p peer.ID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	gp := g.peers[p]
	if gp == nil {
		return false
	}
	for _, pr := range gp.conns {
		if pr.in && pr.failed == nil {
			return true
		}
	}
	return false
}

// bestConn prefers direct connections to relayed ones, TCP to QUIC, and then the oldest, for a stable choice.
func (gp *gatePeer) bestConn(limited bool) *connState {
	var best *connState
	for _, pr := range gp.conns {
		if !pr.isAdmitted() || pr.conn.IsClosed() || (!limited && pr.conn.Stat().Limited) {
			continue
		}
		if best == nil || isBetterConn(pr, best) {
			best = pr
		}
	}
	return best
}

func isBetterConn(a, b *connState) bool {
	if ra, rb := isRelayed(a.conn), isRelayed(b.conn); ra != rb {
		return rb
	}
	if qa, qb := isDirectQUIC(a.conn), isDirectQUIC(b.conn); qa != qb {
		return qb
	}
	if !a.since.Equal(b.since) {
		return a.since.Before(b.since)
	}
	return a.conn.ID() < b.conn.ID()
}

// admittedConn returns an admitted connection to p, or nil.
func (g *gate) admittedConn(p peer.ID, limited bool) network.Conn {
	g.mu.Lock()
	defer g.mu.Unlock()
	if gp := g.peers[p]; gp != nil {
		if pr := gp.bestConn(limited); pr != nil {
			return pr.conn
		}
	}
	return nil
}

// waitForConn blocks until p has an admitted connection, or no pending one. The caller must retain
// p before it dials, so that the reason of a refusal is still available here.
func (g *gate) waitForConn(ctx context.Context, p peer.ID, limited bool) (network.Conn, error) {
	for {
		g.mu.Lock()
		gp := g.peers[p]
		if pr := gp.bestConn(limited); pr != nil {
			g.mu.Unlock()
			return pr.conn, nil
		}
		pending := false
		for _, pr := range gp.conns {
			pending = pending || (pr.failed == nil && !pr.isAdmitted())
		}
		last, changed := gp.last, gp.changed
		g.mu.Unlock()
		if !pending {
			return nil, cmp.Or(last, network.ErrNoConn)
		}
		if !wakeup.Wait(ctx, changed) {
			return nil, fmt.Errorf("wait for admission by %s: %w", p, ctx.Err())
		}
	}
}

// admittedPeer is a snapshot of one admitted peer's connections.
type admittedPeer struct {
	id     peer.ID
	best   network.Conn
	conns  []network.Conn
	client bool
	since  time.Time
}

func (g *gate) admittedPeers() []admittedPeer {
	g.mu.Lock()
	defer g.mu.Unlock()
	var out []admittedPeer
	for p, gp := range g.peers {
		best := gp.bestConn(true)
		if best == nil {
			continue
		}
		a := admittedPeer{id: p, best: best.conn, client: best.client, since: best.since}
		for _, pr := range gp.conns {
			if pr.isAdmitted() {
				a.conns = append(a.conns, pr.conn)
				if pr.since.Before(a.since) {
					a.since = pr.since
				}
			}
		}
		out = append(out, a)
	}
	return out
}

func (g *gate) isClient(p peer.ID) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if gp := g.peers[p]; gp != nil {
		if pr := gp.bestConn(true); pr != nil {
			return pr.client
		}
	}
	return false
}
