package p2p

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	ma "github.com/multiformats/go-multiaddr"

	"github.com/formthefog/formation/internal/lists"
)

const (
	// wantPeers is the target number of connected peers. A swarm up to that size is fully connected.
	wantPeers = 16
	// maxBook limits the remembered peers, and maxAddrs the addresses of each.
	maxBook  = 256
	maxAddrs = 8
	// maxDials limits the address book's concurrent dials.
	maxDials = 4
	// maxUnmetDials is how often a peer that was never admitted is dialled.
	maxUnmetDials = 5
	// forgetAfter is how long an unseen peer stays in the book.
	forgetAfter = 14 * 24 * time.Hour
	// A peer unseen for staleAfter is dialled ten times less often, unless no peer is connected.
	staleAfter = time.Hour
)

// addressBook lists the peers that are worth dialling, and decides when to dial each. Callers pass
// in time and randomness. It is not safe for concurrent use.
type addressBook struct {
	self    peer.ID
	tune    tuning
	rng     *rand.Rand
	entries map[peer.ID]*bookEntry
	explore time.Time // next dial of a peer beyond wantPeers
	dirty   bool      // has changes that are not saved
}

type bookEntry struct {
	id        peer.ID
	addrs     []ma.Multiaddr
	boot      bool      // a bootstrap peer, which is never forgotten
	met       bool      // was admitted once, and is therefore saved
	seen      time.Time // when it was last connected
	connected bool
	dialing   bool
	fails     int
	next      time.Time // earliest time of the next dial
}

func newAddressBook(self peer.ID, tune tuning, rng *rand.Rand, boot []peer.AddrInfo) *addressBook {
	b := &addressBook{self: self, tune: tune, rng: rng, entries: make(map[peer.ID]*bookEntry)}
	for _, pi := range boot {
		if e := b.addPeer(pi); e != nil {
			e.boot = true
		}
	}
	return b
}

// offerPeer adds an unverified peer, for example one found on the LAN.
func (b *addressBook) offerPeer(pi peer.AddrInfo) { b.addPeer(pi) }

func (b *addressBook) addPeer(pi peer.AddrInfo) *bookEntry {
	if pi.ID == b.self {
		return nil
	}
	e := b.entries[pi.ID]
	if e == nil {
		if len(b.entries) >= maxBook && !b.evictPeer() {
			return nil
		}
		e = &bookEntry{id: pi.ID}
		b.entries[pi.ID] = e
	}
	e.mergeAddrs(pi.Addrs)
	return e
}

// mergeAddrs puts new addresses first and keeps at most maxAddrs. It reports any change.
func (e *bookEntry) mergeAddrs(addrs []ma.Multiaddr) bool {
	all := slices.Clone(addrs[:min(len(addrs), maxAddrs)])
	for _, a := range e.addrs {
		if !ma.Contains(all, a) {
			all = append(all, a)
		}
	}
	if e.boot { // keep the configured addresses, which are at the end
		all = keepEnds(all, maxAddrs)
	} else if len(all) > maxAddrs {
		all = all[:maxAddrs]
	}
	changed := !slices.EqualFunc(all, e.addrs, ma.Multiaddr.Equal)
	e.addrs = all
	return changed
}

func keepEnds(all []ma.Multiaddr, limit int) []ma.Multiaddr {
	if len(all) <= limit {
		return all
	}
	return append(slices.Clone(all[:limit/2]), all[len(all)-limit/2:]...)
}

// evictPeer removes a peer that was never met or, failing that, the one unseen for the longest.
func (b *addressBook) evictPeer() bool {
	var worst *bookEntry
	for _, e := range b.entries {
		if e.boot || e.connected || e.dialing {
			continue
		}
		if worst == nil || cmpWorth(e, worst) < 0 {
			worst = e
		}
	}
	if worst == nil {
		return false
	}
	b.removePeer(worst)
	return true
}

func cmpWorth(a, b *bookEntry) int {
	return cmp.Or(lists.CompareBools(a.met, b.met), a.seen.Compare(b.seen), cmp.Compare(a.id, b.id))
}

func (b *addressBook) removePeer(e *bookEntry) {
	b.dirty = b.dirty || e.met
	delete(b.entries, e.id)
}

// markConnected records an admitted peer and its listen addresses.
func (b *addressBook) markConnected(pi peer.AddrInfo, now time.Time) {
	e := b.addPeer(pi)
	if e == nil {
		return
	}
	b.dirty = b.dirty || !e.met
	e.met, e.connected, e.seen, e.fails = true, true, now, 0
}

// updateAddrs records the addresses of a connected peer, and ignores other peers.
func (b *addressBook) updateAddrs(pi peer.AddrInfo) {
	if e := b.entries[pi.ID]; e != nil && e.connected {
		b.dirty = e.mergeAddrs(pi.Addrs) || b.dirty
	}
}

// markDisconnected schedules a prompt redial, since the network may have failed and not the peer.
func (b *addressBook) markDisconnected(p peer.ID, now time.Time) {
	if e := b.entries[p]; e != nil && e.connected {
		e.connected, e.seen, e.fails = false, now, 0
		e.next = now.Add(b.addJitter(b.tune.backoffMin))
	}
}

// markDialFailed records a dial that ended without admission.
func (b *addressBook) markDialFailed(p peer.ID, now time.Time, refused bool) {
	e := b.entries[p]
	if e == nil {
		return
	}
	e.dialing = false
	if e.connected { // the peer has connected to this node meanwhile
		return
	}
	e.fails++
	if refused {
		e.fails += 3 // a refusal is unlikely to change soon
	}
	if !e.boot && (!e.met && e.fails >= maxUnmetDials || e.met && now.Sub(e.seen) > forgetAfter) {
		b.removePeer(e)
		return
	}
	wait := b.tune.backoffMin << min(e.fails, 16)
	limit := b.tune.backoffMax
	if !e.boot && now.Sub(e.seen) > staleAfter && b.countConnected() > 0 {
		limit *= 10
	}
	e.next = now.Add(b.addJitter(min(wait, limit)))
}

// resetBackoff makes all disconnected peers due now, and clears the failures of known peers.
func (b *addressBook) resetBackoff(now time.Time) {
	for _, e := range b.entries {
		if e.connected {
			continue
		}
		if e.next = now; e.boot || e.met {
			e.fails = 0
		}
	}
}

// markDialSucceeded pauses before the next dial, because the connection may not be recorded yet.
func (b *addressBook) markDialSucceeded(p peer.ID, now time.Time) {
	if e := b.entries[p]; e != nil {
		e.dialing, e.next = false, now.Add(b.tune.backoffMin)
	}
}

// addJitter returns a random duration between d/2 and 3d/2.
func (b *addressBook) addJitter(d time.Duration) time.Duration {
	return d/2 + time.Duration(b.rng.Int64N(int64(d)+1))
}

func (b *addressBook) countConnected() int {
	return lists.CountValues(b.entries, func(e *bookEntry) bool { return e.connected })
}

// planDials returns the peers to dial now, and marks them as being dialled. wake is when to call it
// again if nothing else happens; zero means never.
func (b *addressBook) planDials(now time.Time) (dial []peer.AddrInfo, wake time.Time) {
	var idle []*bookEntry
	connected, dialing := 0, 0
	for _, e := range b.entries {
		if e.dialing {
			dialing++
		}
		switch {
		case e.connected:
			connected++
		case !e.dialing && len(e.addrs) > 0:
			idle = append(idle, e)
		}
	}
	if len(idle) == 0 {
		return nil, time.Time{}
	}
	slices.SortFunc(idle, func(x, y *bookEntry) int {
		return cmp.Or(x.next.Compare(y.next), -cmpWorth(x, y))
	})
	room := min(maxDials, wantPeers-connected) - dialing
	switch {
	case connected >= wantPeers && dialing == 0:
		return b.planExplore(now, idle)
	case room <= 0:
		return nil, time.Time{} // a finished dial triggers the next call
	}
	due := 0
	for due < len(idle) && !idle[due].next.After(now) {
		due++
	}
	ready := idle[:due]
	// Dial bootstrap peers first, then the most recently seen.
	slices.SortFunc(ready, func(x, y *bookEntry) int {
		return -cmp.Or(lists.CompareBools(x.boot, y.boot), cmpWorth(x, y))
	})
	for _, e := range ready[:min(room, due)] {
		e.dialing = true
		dial = append(dial, peer.AddrInfo{ID: e.id, Addrs: slices.Clone(e.addrs)})
	}
	if due < len(idle) {
		wake = idle[due].next
	}
	return dial, wake
}

// planExplore occasionally dials an extra peer although the node has enough. Otherwise a partition
// with two well-connected halves would never heal.
func (b *addressBook) planExplore(now time.Time, idle []*bookEntry) (dial []peer.AddrInfo, wake time.Time) {
	if b.explore.IsZero() {
		b.explore = now.Add(b.addJitter(b.tune.explore))
	}
	if now.Before(b.explore) {
		return nil, b.explore
	}
	b.explore = now.Add(b.addJitter(b.tune.explore))
	e := idle[b.rng.IntN(len(idle))]
	e.dialing = true
	return []peer.AddrInfo{{ID: e.id, Addrs: slices.Clone(e.addrs)}}, b.explore
}
