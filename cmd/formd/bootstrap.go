package main

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// hosts are the addresses of other nodes that the ticket or --bootstrap names.
func (i *identity) hosts() []string {
	var out []string
	for _, a := range slices.Concat(i.peers, i.Bootstrap) {
		info, err := peer.AddrInfoFromString(a)
		if err == nil && string(info.ID) != i.self().PeerID() && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return out
}

// findTime is how long a node that knows of others looks for them before it is ready
// without. A node without any peer has synchronised by then.
const findTime = 6 * time.Second

// findMembers waits until this node has synchronised with another, if there is any to
// find, and returns how many others it then knows; 0: none answers.
func (d *formd) findMembers(ctx context.Context) int {
	if !d.seeks() {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, findTime)
	defer cancel()
	select {
	case <-d.state.Synced(0):
	case <-ctx.Done():
	}
	if peers := len(d.node.Peers()); peers > 0 {
		return max(peers, otherNodes(d.state.View(), d.id.self()))
	}
	return 0
}

// seeks says whether there are other nodes to find.
func (d *formd) seeks() bool {
	return len(d.id.hosts()) > 0 || otherNodes(d.state.View(), d.id.self()) > 0
}

// otherNodes counts the nodes in a view beside self, which may not have published its
// register yet.
func otherNodes(v *crdt.View, self stmt.Key) int {
	n := len(v.Nodes())
	if _, there := v.Node(self); there {
		n--
	}
	return n
}

// cutOff says whether there are other nodes and none is connected.
func (d *formd) cutOff() bool { return len(d.node.Peers()) == 0 && d.seeks() }

// synchronised says whether this node decides with the state of its network. A node that
// reaches no other node of it decides too, but by its own state alone.
func (d *formd) synchronised() bool {
	alone := len(d.node.Peers()) == 0 && otherNodes(d.state.View(), d.id.self()) > 0
	return d.rec.Deciding() && !d.standing.awaits.Load() && !alone
}

// tellSilent has the log name the addresses that did not answer.
func (d *formd) tellSilent() {
	tried := d.id.hosts()
	if len(tried) == 0 {
		tried = knownAddrs(d.state.View(), d.id.self())
	}
	d.log.Warn("no other node of the network answers; this node goes on trying", "tried", strings.Join(tried, " "))
}

// ownTicketAddrs is how many of its own addresses a node puts into a ticket before those
// of others.
const ownTicketAddrs = 4

// ticketAddrs are the addresses by which a ticket leads into the network: this node's,
// and those of others that live, in case this one is gone when the ticket is used.
func (d *formd) ticketAddrs() []string {
	connected := d.node.Peers()
	var others [][]string
	for _, n := range d.state.View().Nodes() {
		if n.Key != d.id.self() && (slices.Contains(connected, peer.ID(n.Key.PeerID())) || d.prober.Live(n.Key) == "alive") {
			others = append(others, n.Addrs)
		}
	}
	return spreadAddrs(d.node.Addrs(), others)
}

// spreadAddrs puts the best addresses of each node first: some of one's own, then one of
// each other node, then the next of each. The addresses that other nodes publish are checked here.
func spreadAddrs(own []string, others [][]string) []string {
	own = reachable(own)
	out := slices.Clone(own[:min(len(own), ownTicketAddrs)])
	for i, addrs := range others {
		others[i] = reachable(addrs)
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

// reachable leaves out what is no address of a node, and loopback addresses unless there
// are no others.
func reachable(addrs []string) []string {
	out := slices.DeleteFunc(slices.Clone(addrs), func(a string) bool {
		_, err := peer.AddrInfoFromString(a)
		return err != nil
	})
	if wide := slices.DeleteFunc(slices.Clone(out), isLoopback); len(wide) > 0 {
		return wide
	}
	return out
}
