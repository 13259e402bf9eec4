package p2p

import (
	"context"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// farRTT is the round-trip time at which Nearness reaches 0.
	farRTT = 200 * time.Millisecond
	// NearEnough is the Nearness of a 20 ms round trip. A node looks for nearer gossip peers until
	// half of them are at least this near.
	NearEnough = 0.9
	// measureInterval is how often a peer is measured again, because routes change and relayed
	// connections become direct.
	measureInterval = 10 * time.Minute
	measurePings    = 3
)

// Nearness maps a round-trip time to a score from 1 (immediate) to 0 (200 ms or more).
func Nearness(rtt time.Duration) float64 { return max(0, 1-float64(rtt)/float64(farRTT)) }

// rttTable stores the round-trip times of connected peers. Gossip prefers near peers for part of
// its gossip mesh, and the library adds others. A message therefore crosses a region quickly, and an ocean
// on several paths.
type rttTable struct {
	mu    sync.Mutex
	peers map[peer.ID]distance
}

type distance struct {
	rtt time.Duration
	at  time.Time // when it was measured
}

func newRTTTable() *rttTable { return &rttTable{peers: make(map[peer.ID]distance)} }

func (n *rttTable) setRTT(p peer.ID, rtt time.Duration, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.peers[p] = distance{rtt, now}
}

func (n *rttTable) forgetPeer(p peer.ID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.peers, p)
}

// nearnessOf returns the peer's Nearness, or 0 if it has not been measured.
func (n *rttTable) nearnessOf(p peer.ID) float64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	if d, known := n.peers[p]; known {
		return Nearness(d.rtt)
	}
	return 0
}

func (n *rttTable) isStale(p peer.ID, now time.Time) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	d, known := n.peers[p]
	return !known || now.Sub(d.at) >= measureInterval
}

// remeasurePeers periodically measures peers, one at a time. peerUp measures new ones.
func (n *Node) remeasurePeers(ctx context.Context) error {
	for range wakeup.Every(ctx, measureInterval/10) {
		for _, a := range n.gate.admittedPeers() {
			if !a.client && n.rtts.isStale(a.id, time.Now()) && ctx.Err() == nil {
				n.measureRTT(a.id, a.best)
			}
		}
	}
	return nil
}

// measureRTT records the fastest of a few pings, because the first may wait for the stream to open.
func (n *Node) measureRTT(p peer.ID, c network.Conn) {
	ctx, cancel := context.WithTimeout(n.ctx, n.tune.pingTimeout)
	defer cancel()
	rtt, err := pingConn(ctx, c, measurePings)
	if err != nil {
		n.log.Debug("cannot measure the round-trip time to a peer", "peer", p, "err", err)
		return
	}
	n.rtts.setRTT(p, rtt, time.Now())
	if n.gate.admittedConn(p, true) == nil { // the peer has disconnected meanwhile
		n.rtts.forgetPeer(p)
	}
}
