package des

import (
	"slices"
	"time"

	"github.com/formthefog/formation/sim/chance"
)

// Connections, over which nodes gossip, follow package p2p. A node dials up to wantPeers older
// nodes and remembers them. It redials those that it loses, and looks for others while it has too
// few.
const (
	wantPeers       = 16               // as in p2p
	idleAfter       = 30 * time.Second // QUIC's idle timeout
	maxRedial       = 30 * time.Second // the longest wait between two attempts
	maxDialAttempts = 6                // to reach a remembered peer
	findTries       = 8                // nodes tried in one search for a peer
)

// dialDelay is how soon a node dials after it starts or loses a peer.
var dialDelay = Range{100 * time.Millisecond, time.Second}

// anyPeer, as the target of a dial, means a search for any further peer.
const anyPeer = -1

// drawLinks chooses the nodes that n dials, among those with lower numbers. So adding a node
// changes no earlier node's choice.
func (n *node) drawLinks() {
	s := n.sim
	rng := chance.Stream(s.cfg.Seed, useConnections, uint64(n.i))
	for range min(wantPeers, int(n.i)) {
		for {
			o := int32(rng.IntN(int(n.i)))
			if !slices.Contains(n.links, o) {
				n.links = append(n.links, o)
				s.nodes[o].links = append(s.nodes[o].links, n.i)
				break
			}
		}
	}
}

// connectAfterStart connects a daemon that has just started. Connections to its previous process
// end now, because their keys are gone.
func (n *node) connectAfterStart(settled bool) {
	s := n.sim
	for _, o := range n.formerPeers {
		s.routers.Disconnect(s.now, n.i, o)
	}
	n.formerPeers = nil
	s.routers.Up(s.now, n.i)
	for _, o := range n.links {
		if !settled {
			n.schedule(dialDelay.draw(n.rng), evDial, int64(o), 0, nil)
		} else if s.nodes[o].isUp {
			// The node with the higher number is the dialler.
			s.routers.Connect(s.now, max(n.i, o), min(n.i, o))
		}
	}
}

// dropOffSilently ends n's connections without notice. Its peers find out after idleAfter.
func (n *node) dropOffSilently() {
	s, life := n.sim, n.life
	n.formerPeers = s.routers.Peers(n.i)
	s.routers.Down(n.i)
	s.Do(idleAfter, func() {
		if n.life != life || n.isUp {
			return
		}
		for _, o := range n.formerPeers {
			s.routers.Disconnect(s.now, n.i, o)
			s.nodes[o].refillPeers()
		}
		n.formerPeers = nil
	})
}

func (n *node) refillPeers() {
	if n.isUp && !n.isSeekingPeer && n.sim.routers.Degree(n.i) < min(wantPeers, len(n.sim.nodes)-1) {
		n.isSeekingPeer = true
		n.schedule(dialDelay.draw(n.rng), evDial, anyPeer, 0, nil)
	}
}

func (n *node) dialPeer(peer int32, tries int64) {
	s := n.sim
	if s.cfg.Mutant == NeverReunites && s.Seen["heal"] > 0 {
		return
	}
	if peer == anyPeer {
		n.findPeer(tries)
		return
	}
	switch {
	case s.routers.Connected(n.i, peer) && s.routers.Connected(peer, n.i):
	case s.nodes[peer].isUp && !s.nodes[peer].isAsleep(s.now) && s.net.canReachBothWays(n.i, peer):
		s.routers.Connect(s.now, n.i, peer)
	case tries+1 < maxDialAttempts:
		n.schedule(n.backOff(tries), evDial, int64(peer), tries+1, nil)
	}
}

func (n *node) backOff(tries int64) time.Duration {
	wait := min(dialDelay.Max<<min(tries, 10), maxRedial)
	return Range{wait / 2, wait * 3 / 2}.draw(n.rng)
}

// findPeer looks for another peer among all nodes, as through the DHT.
func (n *node) findPeer(tries int64) {
	s := n.sim
	n.isSeekingPeer = false
	for range findTries {
		o := int32(n.rng.IntN(len(s.nodes)))
		if o != n.i && s.nodes[o].isUp && !s.nodes[o].isAsleep(s.now) && s.net.canReachBothWays(n.i, o) && !s.routers.Connected(n.i, o) {
			s.routers.Connect(s.now, n.i, o)
			n.refillPeers()
			return
		}
	}
	if s.routers.Degree(n.i) < min(wantPeers, len(s.nodes)-1) {
		n.isSeekingPeer = true
		n.schedule(n.backOff(tries), evDial, anyPeer, tries+1, nil)
	}
}

// reachabilityChanged records a change of cuts or partitions. Connections that it broke end after
// idleAfter.
func (s *Sim) reachabilityChanged() {
	s.net.ver++
	if !s.net.isSplit() {
		s.healedAt = s.now
		return
	}
	var apart []pair
	for _, n := range s.nodes {
		for k := range s.routers.Degree(n.i) {
			if o := s.routers.Peer(n.i, k); n.i < o && !s.net.canReachBothWays(n.i, o) {
				apart = append(apart, pair{n.i, o})
			}
		}
	}
	s.Do(idleAfter, func() {
		for _, p := range apart {
			if !s.net.canReachBothWays(p.from, p.to) {
				s.routers.Disconnect(s.now, p.from, p.to)
				s.nodes[p.from].refillPeers()
				s.nodes[p.to].refillPeers()
			}
		}
	})
}

// scheduleReunion makes the nodes that a heal is about to reconnect dial each other and
// synchronise.
func (s *Sim) scheduleReunion() {
	for _, n := range s.nodes {
		if !n.isUp {
			continue
		}
		for _, o := range n.links {
			if !s.net.canReachBothWays(n.i, o) {
				d := time.Duration(n.rng.Int64N(int64(redial)))
				n.schedule(d, evDial, int64(o), 0, nil)
				n.schedule(d+dialDelay.Min, evSync, int64(o), 0, nil)
			}
		}
	}
}
