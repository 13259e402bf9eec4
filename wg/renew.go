package wg

import (
	"maps"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
)

// A fixed endpoint is a host that finds its stations by their handshakes. When a station moves to
// another host with its sessions, that host drops their datagrams. WireGuard would notice after 15
// seconds, and only at the end that sends. So both ends drop the session, and start a handshake.

// maxRenewals limits the handshakes that follow each other at handshakeCheckInterval. The first may
// arrive before the new host is ready, or cross one from the other end. WireGuard itself tries again
// every five seconds.
const maxRenewals = 5

// renewals decides which sessions must be replaced. The zero value is ready to use.
type renewals struct {
	pending map[Key]renewal
	removed map[Key]time.Time // a peer that returns soon may still use its old session
}

type renewal struct {
	tries int
	at    time.Time // of the last try
}

// choose returns the peers that need a new session now. moved means that this device has moved. seen
// must be current if moved is set, a renewal is pending, or an endpoint has changed.
func (r *renewals) choose(want []Peer, have map[Key]programmedPeer, seen map[Key]Status, now time.Time, moved bool) (due []Peer) {
	pending := map[Key]renewal{}
	for _, p := range want {
		if !p.Fixed || !p.Endpoint.IsValid() {
			continue
		}
		old, known := have[p.Key]
		last, isPending := r.pending[p.Key]
		hasSession := !seen[p.Key].Handshake.IsZero()
		switch {
		case now.Sub(r.removed[p.Key]) < sessionLifetime:
			last = renewal{}
		case known && (hasSession || isPending) && (moved || old.endpoint.IsValid() && old.endpoint != p.Endpoint):
			last = renewal{}
		case !isPending || hasSession || last.tries == maxRenewals:
			continue
		case now.Sub(last.at) < handshakeCheckInterval:
			pending[p.Key] = last
			continue
		}
		delete(r.removed, p.Key)
		pending[p.Key], due = renewal{last.tries + 1, now}, append(due, p)
	}
	r.pending = pending
	return due
}

// noteRemovals remembers the peers with an endpoint that are in have but not in next.
func (r *renewals) noteRemovals(have, next map[Key]programmedPeer, now time.Time) {
	if r.removed == nil {
		r.removed = map[Key]time.Time{}
	}
	maps.DeleteFunc(r.removed, func(_ Key, at time.Time) bool { return now.Sub(at) >= sessionLifetime })
	for key, p := range have { // any order: entries are independent
		if _, stays := next[key]; !stays && p.endpoint.IsValid() {
			r.removed[key] = now
		}
	}
}

// planRenewals is planUpdate, with new sessions for the peers in due. WireGuard forgets a session
// only with its peer, and starts a handshake when keepalives are turned on.
func planRenewals(want, due []Peer, have map[Key]programmedPeer, seen map[Key]Status, now time.Time) updatePlan {
	if len(due) == 0 {
		return planUpdate(want, have, seen, now)
	}
	have, seen = maps.Clone(have), maps.Clone(seen)
	var removals []wgtypes.PeerConfig
	for _, p := range due {
		if _, known := have[p.Key]; known {
			removals = append(removals, wgtypes.PeerConfig{PublicKey: p.Key, Remove: true})
		}
		delete(have, p.Key)
		delete(seen, p.Key)
	}
	s := planUpdate(want, have, seen, now)
	s.changes = append(removals, s.changes...)
	for _, p := range due {
		if p.Keepalive == 0 {
			for _, every := range []time.Duration{maxKeepalive, 0} {
				s.changes = append(s.changes, wgtypes.PeerConfig{PublicKey: p.Key, UpdateOnly: true, PersistentKeepaliveInterval: &every})
			}
		}
	}
	return s
}

// dropExpired removes from have and seen the peers whose session is from before a sleep, and too old. It returns their
// removals, and the time until the next such session is too old, or 0.
func dropExpired(want []Peer, have map[Key]programmedPeer, seen map[Key]Status, wokeAt, now time.Time) (removals []wgtypes.PeerConfig, next time.Duration) {
	for _, p := range want {
		began := seen[p.Key].Handshake
		switch left := began.Add(sessionLifetime).Sub(now); {
		case !p.Fixed || began.IsZero() || !began.Before(wokeAt):
		case left <= 0:
			removals = append(removals, wgtypes.PeerConfig{PublicKey: p.Key, Remove: true})
			delete(have, p.Key)
			delete(seen, p.Key)
		case next == 0 || left < next:
			next = left
		}
	}
	return removals, next
}
