package wg

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// Key is a WireGuard key. The zero Key is invalid.
type Key = wgtypes.Key

// Peer is a WireGuard peer that the device should have.
type Peer struct {
	Key       Key
	Addresses []netip.Addr   // its source and destination addresses in the mesh
	Endpoint  netip.AddrPort // zero: wait for the peer to make contact
	Keepalive time.Duration  // interval in whole seconds; 0: no keepalives
	// Fixed marks Endpoint as correct wherever the peer's packets come from. If the device roams to
	// another endpoint, Endpoint is restored within five minutes.
	Fixed bool
}

// Limits of one peer. The WireGuard protocol sets maxKeepalive.
const (
	maxKeepalive = 65535 * time.Second
	maxAddresses = 16
)

func (p Peer) validate(space Space, behind netip.Prefix) error {
	switch {
	case p.Key == Key{}:
		return fmt.Errorf("peer without a key")
	case len(slices.DeleteFunc(slices.Clone(p.Addresses), behind.Contains)) > maxAddresses || len(p.Addresses) > 2*maxAddresses:
		return fmt.Errorf("peer %s: %d addresses, the limit is %d", p.Key, len(p.Addresses), maxAddresses)
	case p.Keepalive < 0 || p.Keepalive > maxKeepalive || p.Keepalive%time.Second != 0:
		return fmt.Errorf("peer %s: invalid keepalive interval %s", p.Key, p.Keepalive)
	}
	for _, a := range p.Addresses {
		if !space.Contains(a) && !behind.Contains(a) || a == space.DNS4() {
			return fmt.Errorf("peer %s: %s is not a peer address in %s or %s", p.Key, a, space.Prefix6(), space.Prefix4())
		}
	}
	return nil
}

// Status is the state of a peer as the device reports it.
type Status struct {
	Peer
	Handshake time.Time // time of the latest handshake; zero: none
	Received  int64     // bytes
	Sent      int64
}

// sessionLifetime is the protocol's REJECT_AFTER_TIME: the keys of one handshake expire after it.
const sessionLifetime = 180 * time.Second

// isAlive reports whether the peer's session keys are still valid.
func (s Status) isAlive(now time.Time) bool {
	return !s.Handshake.IsZero() && now.Sub(s.Handshake) < sessionLifetime
}

func toAllowedIPs(addresses []netip.Addr) []net.IPNet {
	out := make([]net.IPNet, 0, len(addresses))
	for _, a := range addresses {
		out = append(out, net.IPNet{IP: a.AsSlice(), Mask: bytes.Repeat([]byte{0xff}, a.BitLen()/8)})
	}
	return out
}
