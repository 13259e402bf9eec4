package membership

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// ownTicketAddrs is how many of its own addresses a node puts first in a ticket.
const ownTicketAddrs = 4

// TicketAddrs returns the addresses for a ticket. They include other live nodes, in case this node
// is gone when the ticket is used, but no public members: a newcomer trusts the node that it connects to.
func (s *Own) TicketAddrs() []string {
	connected, v := s.peers.Peers(), s.cfg.State.View()
	var others [][]string
	for _, n := range v.Nodes() {
		if n.Key != s.cfg.Identity.NodeKey() && v.Budget(n.Key) == 0 && (slices.Contains(connected, peer.ID(n.Key.PeerID())) || s.cfg.IsAlive(n.Key)) {
			others = append(others, n.Addrs)
		}
	}
	return interleaveAddrs(s.peers.Addrs(), others)
}

// interleaveAddrs puts the best addresses of each node first: a few of own, then the first of each
// other node, then the second of each, and so on. It drops invalid addresses.
func interleaveAddrs(own []string, others [][]string) []string {
	own = usableAddrs(own)
	first := min(len(own), ownTicketAddrs)
	out := slices.Clone(own[:first])
	for i, addrs := range others {
		others[i] = usableAddrs(addrs)
	}
	slices.SortStableFunc(others, func(a, b []string) int { return cmp.Compare(len(b), len(a)) })
	for round := 0; len(others) > 0 && round < len(others[0]); round++ {
		for _, addrs := range others {
			if round < len(addrs) {
				out = append(out, addrs[round])
			}
		}
	}
	out = append(out, own[first:]...)
	return out[:min(len(out), stmt.MaxBootstrap)]
}

// usableAddrs drops invalid addresses, and also loopback addresses unless no others remain.
func usableAddrs(addrs []string) []string {
	out := slices.DeleteFunc(slices.Clone(addrs), func(a string) bool {
		_, err := peer.AddrInfoFromString(a)
		return err != nil
	})
	if wide := slices.DeleteFunc(slices.Clone(out), isLoopback); len(wide) > 0 {
		return wide
	}
	return out
}

func isLoopback(addr string) bool {
	return strings.HasPrefix(addr, "/ip4/127.") || strings.HasPrefix(addr, "/ip6/::1/")
}

// Limits on the bootstrap addresses that are taken from the state.
const (
	maxKnownAddrs        = 32
	maxKnownAddrsPerNode = 4
)

// KnownAddrs returns addresses from the records of other nodes. A returning node finds the network
// through them, even if the ticket's peers are gone.
func KnownAddrs(v *crdt.View, self stmt.Key) []string {
	var out []string
	nodes := slices.Clone(v.Nodes())
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] }) // some may be gone for good
	for _, n := range nodes {
		known := 0
		for _, a := range n.Addrs {
			if _, err := peer.AddrInfoFromString(a); err == nil && n.Key != self && known < maxKnownAddrsPerNode && len(out) < maxKnownAddrs {
				out = append(out, a)
				known++
			}
		}
	}
	return out
}
