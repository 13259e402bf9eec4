package wg

import (
	"bytes"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// Intervals for checking whether a new key has completed a handshake, and whether a live peer is
// still alive. Reading a device with ten thousand peers costs half a second.
const (
	handshakeCheckInterval = time.Second
	livenessCheckInterval  = 30 * time.Second
)

// handoverTimeout is how long a replacement key has for its first handshake. After that, the
// addresses move to it anyway.
const handoverTimeout = 15 * time.Second

// programmedPeer is a peer as this package last configured it on the device.
type programmedPeer struct {
	addresses []netip.Addr   // sorted
	endpoint  netip.AddrPort // last configured; the peer may have roamed since
	keepalive time.Duration
	addedAt   time.Time // when it was added
}

// updatePlan leads from the programmed peers to the wanted ones.
type updatePlan struct {
	changes      []wgtypes.PeerConfig   // in order: an address is removed before it is added
	next         map[Key]programmedPeer // the peers after the changes
	recheckAfter time.Duration          // delay until handshakes are checked again; 0: never
	problems     []error                // wanted addresses that cannot be assigned
}

func (s *updatePlan) scheduleRecheck(d time.Duration) {
	if s.recheckAfter == 0 || d < s.recheckAfter {
		s.recheckAfter = d
	}
}

// assignAddresses gives every wanted address to one peer: its current holder if that peer is alive,
// otherwise the first in want.
func assignAddresses(want []Peer, have map[Key]programmedPeer, seen map[Key]Status, now time.Time) (map[netip.Addr]Key, []error) {
	owner, problems := map[netip.Addr]Key{}, []error(nil)
	for _, p := range want {
		for _, a := range p.Addresses {
			first, taken := owner[a]
			switch {
			case !taken:
				owner[a] = p.Key
			case first == p.Key:
			case slices.Contains(have[p.Key].addresses, a) && seen[p.Key].isAlive(now):
				owner[a] = p.Key
				problems = append(problems, fmt.Errorf("address %s of peer %s is held by %s", a, first, p.Key))
			default:
				problems = append(problems, fmt.Errorf("address %s of peer %s is held by %s", a, p.Key, first))
			}
		}
	}
	return owner, problems
}

// planUpdate plans the changes that turn have into want. seen is the status that the device reports.
// The keys in want must be unique. It is pure.
func planUpdate(want []Peer, have map[Key]programmedPeer, seen map[Key]Status, now time.Time) updatePlan {
	owner, problems := assignAddresses(want, have, seen, now)
	s := updatePlan{next: make(map[Key]programmedPeer, len(want)), problems: problems}
	if len(problems) > 0 {
		s.scheduleRecheck(livenessCheckInterval)
	}
	wanted := make(map[Key]Peer, len(want))
	for _, p := range want {
		wanted[p.Key] = p
	}
	kept := s.retirePeers(have, wanted, owner, seen, now)

	var losses, gains []wgtypes.PeerConfig
	for _, p := range want {
		old, known := have[p.Key]
		next := programmedPeer{endpoint: p.Endpoint, keepalive: p.Keepalive, addedAt: old.addedAt}
		for _, a := range p.Addresses {
			if owner[a] == p.Key && kept[a] == (Key{}) {
				next.addresses = append(next.addresses, a)
			}
		}
		slices.SortFunc(next.addresses, netip.Addr.Compare)
		next.addresses = slices.Compact(next.addresses)
		if !known {
			next.addedAt = now
		} else {
			at, reported := seen[p.Key]
			if p.Fixed {
				if reported {
					old.endpoint = at.Endpoint
				}
			} else if p.Endpoint != old.endpoint && seen[p.Key].isAlive(now) && p.Endpoint != seen[p.Key].Endpoint {
				// The source of a live peer's packets is more reliable than the wanted endpoint.
				next.endpoint = old.endpoint
				s.scheduleRecheck(livenessCheckInterval)
			}
		}
		s.next[p.Key] = next
		loss, gain := peerChanges(p.Key, old, next, known)
		losses, gains = append(losses, loss...), append(gains, gain...)
	}
	s.changes = slices.Concat(s.changes, losses, gains)
	return s
}

// retirePeers removes the peers that are no longer wanted. It keeps a live peer whose addresses go
// to a key that still awaits its first handshake, unless that key has a fixed endpoint: the next
// packet then starts the handshake. It returns the kept addresses and their holders.
func (s *updatePlan) retirePeers(
	have map[Key]programmedPeer, wanted map[Key]Peer, owner map[netip.Addr]Key, seen map[Key]Status, now time.Time,
) map[netip.Addr]Key {
	kept := map[netip.Addr]Key{}
	for _, key := range slices.SortedFunc(maps.Keys(have), compareKeys) {
		if _, ok := wanted[key]; ok {
			continue
		}
		waits := false
		for _, a := range have[key].addresses {
			if successor, ok := owner[a]; ok && !wanted[successor].Fixed && seen[key].isAlive(now) && awaitsHandshake(have, successor, seen, now) {
				kept[a], waits = key, true
			}
		}
		if waits {
			s.next[key] = have[key]
			s.scheduleRecheck(handshakeCheckInterval)
			continue
		}
		s.changes = append(s.changes, wgtypes.PeerConfig{PublicKey: key, Remove: true})
	}
	return kept
}

// awaitsHandshake reports whether key still has time for its first handshake.
func awaitsHandshake(have map[Key]programmedPeer, key Key, seen map[Key]Status, now time.Time) bool {
	p, known := have[key]
	return !known || seen[key].Handshake.IsZero() && now.Sub(p.addedAt) < handoverTimeout
}

// peerChanges returns the changes that turn old into next. Those in loss remove addresses.
func peerChanges(key Key, old, next programmedPeer, known bool) (loss, gain []wgtypes.PeerConfig) {
	// UpdateOnly keeps a peer that was removed meanwhile from returning half configured.
	c := wgtypes.PeerConfig{PublicKey: key, UpdateOnly: known}
	left := slices.DeleteFunc(slices.Clone(old.addresses), func(a netip.Addr) bool { return !slices.Contains(next.addresses, a) })
	if len(left) < len(old.addresses) {
		loss = append(loss, wgtypes.PeerConfig{PublicKey: key, UpdateOnly: true, ReplaceAllowedIPs: true, AllowedIPs: toAllowedIPs(left)})
	}
	gains := slices.DeleteFunc(slices.Clone(next.addresses), func(a netip.Addr) bool { return slices.Contains(left, a) })
	c.AllowedIPs = toAllowedIPs(gains)
	if len(gains) == 0 {
		c.AllowedIPs = nil
	}
	if next.endpoint != old.endpoint && next.endpoint.IsValid() {
		c.Endpoint = &net.UDPAddr{IP: next.endpoint.Addr().AsSlice(), Port: int(next.endpoint.Port())}
	}
	if next.keepalive != old.keepalive {
		c.PersistentKeepaliveInterval = &next.keepalive
	}
	if !known || len(gains) > 0 || c.Endpoint != nil || c.PersistentKeepaliveInterval != nil {
		gain = append(gain, c)
	}
	return loss, gain
}

func compareKeys(a, b Key) int { return bytes.Compare(a[:], b[:]) }
