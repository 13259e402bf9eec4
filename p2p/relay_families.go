package p2p

import (
	"context"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/p2p/protocol/circuitv2/client"
	ma "github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"

	"github.com/formthefog/formation/internal/wakeup"
)

// A laptop without IPv6 cannot dial a node without IPv4, nor the other way round. It then tries the members that it is
// connected to as relays. The library reserves slots only for a node that it takes for private, and then hides that
// node's addresses.

const (
	maxFamilyRelays     = 8
	familyRelayInterval = 5 * time.Second
	// A reservation lasts an hour, or until its connection ends.
	familyRelayRenewal = 20 * time.Minute
	familyRelayRetry   = time.Minute
)

// Families is a set of IP versions.
type Families struct{ IPv4, IPv6 bool }

// PublicFamilies returns the versions in which a node has a public address of its own.
func PublicFamilies(addrs []ma.Multiaddr) (f Families) {
	for _, a := range addrs {
		if manet.IsPublicAddr(a) && !isRelayAddr(a) {
			f.IPv4, f.IPv6 = f.IPv4 || a[0].Code() == ma.P_IP4, f.IPv6 || a[0].Code() == ma.P_IP6
		}
	}
	return f
}

// chooseFamilyRelays returns members with the family of addresses that this node lacks. Slots are few, and many nodes
// have only IPv4, so those take none until they know a peer without it.
func (n *Node) chooseFamilyRelays() []admittedPeer {
	own, known := PublicFamilies(n.inner.Addrs()), n.inner.Peerstore()
	hasOnlyIPv6 := func(p peer.ID) bool { return PublicFamilies(known.Addrs(p)) == Families{IPv6: true} }
	if own.IPv4 == own.IPv6 || own.IPv4 && !slices.ContainsFunc(known.PeersWithAddrs(), hasOnlyIPv6) {
		return nil
	}
	relays := slices.DeleteFunc(n.gate.admittedPeers(), func(a admittedPeer) bool {
		has := PublicFamilies(known.Addrs(a.id))
		return a.client || isRelayed(a.best) || has == own || has == Families{}
	})
	slices.SortFunc(relays, func(a, b admittedPeer) int { return a.since.Compare(b.since) })
	return relays[:min(len(relays), maxFamilyRelays)]
}

// reserveForOtherFamily keeps a slot at each of chooseFamilyRelays.
func (n *Node) reserveForOtherFamily(ctx context.Context) error {
	due := map[network.Conn]time.Time{}
	for range wakeup.Every(ctx, familyRelayInterval) {
		next := map[network.Conn]time.Time{}
		for _, a := range n.chooseFamilyRelays() {
			next[a.best] = due[a.best]
			if time.Now().After(due[a.best]) {
				next[a.best] = time.Now().Add(n.reserveSlot(ctx, a.id))
			}
		}
		due = next
	}
	return nil
}

// reserveSlot returns the time until the next attempt.
func (n *Node) reserveSlot(ctx context.Context, relay peer.ID) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, familyRelayInterval)
	defer cancel()
	if _, err := client.Reserve(ctx, n.inner, peer.AddrInfo{ID: relay}); err != nil {
		n.log.Debug("cannot reserve a relay slot", "peer", relay, "err", err)
		return familyRelayRetry
	}
	return familyRelayRenewal
}
