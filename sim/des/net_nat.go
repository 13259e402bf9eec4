package des

import (
	"maps"
	"slices"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/sim/chance"
)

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
