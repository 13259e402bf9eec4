package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// bootstrapAddrs returns the addresses of other nodes from the ticket and from --bootstrap.
func (i *identity) bootstrapAddrs() []string {
	var out []string
	for _, a := range slices.Concat(i.bootstrapFlags, i.Bootstrap) {
		info, err := peer.AddrInfoFromString(a)
		if err == nil && string(info.ID) != i.nodeKey().PeerID() && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// peerSearchTimeout is how long a starting node looks for known nodes before it reports ready
// without them. A node without any peer counts as synchronised by then.
const peerSearchTimeout = 6 * time.Second

// findMembers waits until this node has synchronised with another node, if it knows of any. It
// returns the number of other nodes, or 0 if none answers.
func (d *formd) findMembers(ctx context.Context) int {
	if !d.knowsOtherNodes() {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, peerSearchTimeout)
	defer cancel()
	select {
	case <-d.state.Synced(0):
	case <-ctx.Done():
	}
	if peers := len(d.node.Peers()); peers > 0 {
		return max(peers, countOtherNodes(d.state.View(), d.id.nodeKey()))
	}
	return 0
}

func (d *formd) knowsOtherNodes() bool {
	return len(d.id.bootstrapAddrs()) > 0 || countOtherNodes(d.state.View(), d.id.nodeKey()) > 0
}

// countOtherNodes counts the nodes except self, which may not have published its record yet.
func countOtherNodes(v *crdt.View, self stmt.Key) int {
	n := len(v.Nodes())
	if _, there := v.Node(self); there {
		n--
	}
	return n
}

// isCutOff reports whether other nodes exist but none is connected.
func (d *formd) isCutOff() bool { return len(d.node.Peers()) == 0 && d.knowsOtherNodes() }

// isSynchronised reports whether this node decides with the state of its network. A node that
// reaches no other node decides too, but only with its own state.
func (d *formd) isSynchronised() bool {
	alone := len(d.node.Peers()) == 0 && countOtherNodes(d.state.View(), d.id.nodeKey()) > 0
	return d.rec.Deciding() && !d.membership.awaitsAdmission.Load() && !alone
}

// reportAlone tells why a node that starts has found no other, unless it expects none.
func (d *formd) reportAlone() {
	if why := connectivityOf(d.membership, d.node).describeAlone(); why != "" {
		fmt.Fprintln(d.stderr, "formd: "+why)
	}
	if !d.knowsOtherNodes() {
		return
	}
	tried := d.id.bootstrapAddrs()
	if len(tried) == 0 {
		tried = knownAddrs(d.state.View(), d.id.nodeKey())
	}
	d.log.Warn("no other node of the network answers; this node keeps trying", "tried", strings.Join(tried, " "))
}

// ownTicketAddrs is how many of its own addresses a node puts first in a ticket.
const ownTicketAddrs = 4

// ticketAddrs returns the addresses for a ticket. They include other live nodes, in case this node
// is gone when the ticket is used, but no public members: a newcomer trusts the node that it connects to.
func (d *formd) ticketAddrs() []string {
	connected, v := d.node.Peers(), d.state.View()
	var others [][]string
	for _, n := range v.Nodes() {
		if n.Key != d.id.nodeKey() && v.Budget(n.Key) == 0 && (slices.Contains(connected, peer.ID(n.Key.PeerID())) || d.prober.Live(n.Key) == "alive") {
			others = append(others, n.Addrs)
		}
	}
	return interleaveAddrs(d.node.Addrs(), others)
}

// interleaveAddrs puts the best addresses of each node first: a few of own, then the first of each
// other node, then the second of each, and so on. It drops invalid addresses.
func interleaveAddrs(own []string, others [][]string) []string {
	own = usableAddrs(own)
	out := slices.Clone(own[:min(len(own), ownTicketAddrs)])
	for i, addrs := range others {
		others[i] = usableAddrs(addrs)
	}
	slices.SortStableFunc(others, func(a, b []string) int { return cmp.Compare(len(b), len(a)) })
	for round := 0; len(out) < stmt.MaxBootstrap; round++ {
		more := false
		for _, addrs := range others {
			if round < len(addrs) && len(out) < stmt.MaxBootstrap {
				out, more = append(out, addrs[round]), true
			}
		}
		if !more {
			break
		}
	}
	for _, a := range own[min(len(own), ownTicketAddrs):] {
		if len(out) < stmt.MaxBootstrap {
			out = append(out, a)
		}
	}
	return out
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

// Limits on the bootstrap addresses that are taken from the state.
const (
	maxKnownAddrs        = 32
	maxKnownAddrsPerNode = 4
)

// knownAddrs returns addresses from the records of other nodes. A returning node finds the network
// through them, even if the ticket's peers are gone.
func knownAddrs(v *crdt.View, self stmt.Key) []string {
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
