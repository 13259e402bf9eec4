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

func hasPublic(family int, addrs []ma.Multiaddr) bool {
	return slices.ContainsFunc(addrs, func(a ma.Multiaddr) bool {
		return manet.IsPublicAddr(a) && !isRelayAddr(a) && a[0].Protocol().Code == family
	})
}

func hasOnlyIPv6(addrs []ma.Multiaddr) bool {
	return hasPublic(ma.P_IP6, addrs) && !hasPublic(ma.P_IP4, addrs)
}

// chooseFamilyRelays returns members with the family of addresses that this node lacks. Slots are few, and many nodes
// have only IPv4, so those take none until they know a peer without it.
func (n *Node) chooseFamilyRelays() []admittedPeer {
	own, known, lacked := n.inner.Addrs(), n.inner.Peerstore(), ma.P_IP4
	if hasPublic(ma.P_IP4, own) == hasPublic(ma.P_IP6, own) {
		return nil
	} else if !hasOnlyIPv6(own) {
		if !slices.ContainsFunc(known.PeersWithAddrs(), func(p peer.ID) bool { return hasOnlyIPv6(known.Addrs(p)) }) {
			return nil
		}
		lacked = ma.P_IP6
	}
	relays := slices.DeleteFunc(n.gate.admittedPeers(), func(a admittedPeer) bool {
		return a.client || isRelayed(a.best) || !hasPublic(lacked, known.Addrs(a.id))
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
			if next[a.best] = due[a.best]; time.Now().After(due[a.best]) {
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
