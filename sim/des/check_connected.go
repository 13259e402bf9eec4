package des

import "time"

// reconnectTime is how long a node may take to reconnect after a restart or a cut. Old connections
// end after idleAfter, and dials are up to 1.5 × maxRedial apart.
const reconnectTime = 90 * time.Second

// CheckConnected checks that the connections of the running nodes form one graph, so that gossip
// reaches them all. It skips nodes that started recently, and does nothing during or soon after a
// split.
func (s *Sim) CheckConnected() {
	if s.net.isSplit() || s.now-s.healedAt < reconnectTime {
		return
	}
	left := make([]int32, 0, len(s.nodes)) // nodes to visit
	seen := make([]bool, len(s.nodes))
	for _, n := range s.nodes {
		if s.shouldBeConnected(n) {
			left, seen[n.i] = append(left, n.i), true
			break
		}
	}
	for len(left) > 0 {
		at := left[len(left)-1]
		left = left[:len(left)-1]
		for k := range s.mesh.Degree(at) {
			if o := s.mesh.Peer(at, k); !seen[o] && s.nodes[o].isUp {
				seen[o] = true
				left = append(left, o)
			}
		}
	}
	for _, n := range s.nodes {
		if !seen[n.i] && s.shouldBeConnected(n) {
			s.reportBroken(Connected, "%v has been up for %v and has %d connections, but none leads to the rest of the swarm", n, s.now-n.startedAt, s.mesh.Degree(n.i))
			return
		}
	}
}

// shouldBeConnected reports whether n has been running for long enough to be connected.
func (s *Sim) shouldBeConnected(n *node) bool {
	return n.isUp && !s.clogs.isClogged(n.i) && s.now-max(n.startedAt, n.awakeAt, n.resumesAt) > reconnectTime
}
