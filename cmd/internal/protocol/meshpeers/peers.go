package meshpeers

import (
	"net/netip"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/carrier"
)

// Peer is a party together with its assigned addresses.
type Peer struct {
	reach.Party
	Host peer.ID // the host through which it is reached; empty if it connects to us
	// Address6 and Address4 reach exactly this party; a zero Addr means none. While a replica moves,
	// they are the slot's addresses for only one of its two VMs.
	Address6, Address4 netip.Addr
	Routed             []netip.Addr // all addresses that lead to it
	Slot6, Slot4       netip.Addr   // of its slot, even if they lead to the slot's other VM
}

// Peers adds the assigned addresses and the host to each party.
func (b *AddressBook) Peers(parties []reach.Party) []Peer {
	out := make([]Peer, len(parties))
	for i, p := range parties {
		a := b.addressesOf(p)
		out[i] = Peer{Party: p, Address6: a.Main().V6, Address4: a.Main().V4, Routed: a.Routed(), Slot6: a.Slot.V6, Slot4: a.Slot.V4}
		if !p.Node.IsZero() {
			out[i].Host = peer.ID(p.Node.PeerID())
		}
	}
	return out
}

// WireGuardPeers converts peers to the configuration of a WireGuard device.
func WireGuardPeers(peers []Peer) []wg.Peer {
	out := make([]wg.Peer, len(peers))
	for i, p := range peers {
		out[i] = wg.Peer{Key: wg.Key(p.Key), Addresses: p.Routed}
		if p.Host != "" {
			// The carrier finds the host and keeps NAT holes open, so no keepalive is needed.
			out[i].Endpoint, out[i].Fixed = carrier.Address(p.Host), true
		}
	}
	return out
}

// Hosts returns the distinct hosts through which peers are reached.
func Hosts(peers []Peer) []peer.ID {
	var out []peer.ID
	seen := map[peer.ID]bool{"": true}
	for _, p := range peers {
		if !seen[p.Host] {
			seen[p.Host] = true
			out = append(out, p.Host)
		}
	}
	return out
}

// ChooseAddress4 returns the IPv4 address that a node should claim, given its current one. The node
// keeps an address that it has won. Otherwise it gets the first candidate that no other party holds, or the zero Addr if there is none.
func (b *AddressBook) ChooseAddress4(node stmt.Key, has netip.Addr) netip.Addr {
	self := reach.Party{Node: node}.Identity()
	a, _ := b.space.Choose(self, has, func(a netip.Addr) bool { return b.IsTaken(a, self) }) // zero if all are taken
	return a
}
