package exchange

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/libp2p/go-libp2p/core/peer"
)

const (
	recentTime       = time.Minute // an active downloader asks about once a second
	maxRecentEntries = 256
	maxPeersPerEntry = 32
)

// recentPeers remembers which peers recently asked for each entry, so that downloaders of one pack
// find each other without the DHT. It stores only entries that this node knows, so a peer cannot
// fill it with made-up ones.
type recentPeers struct {
	mu sync.Mutex
	by map[cid.Cid]map[peer.ID]time.Time
}

// recordRequest records that from asked for entries. It returns up to maxOthers other peers that
// did, latest first.
func (r *recentPeers) recordRequest(entries []cid.Cid, from peer.ID, now time.Time, known bool) []peer.ID {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.by == nil {
		r.by = map[cid.Cid]map[peer.ID]time.Time{}
	}
	seen := map[peer.ID]time.Time{}
	for _, c := range entries {
		peers := r.by[c]
		for p, t := range peers {
			switch {
			case now.Sub(t) > recentTime:
				delete(peers, p)
			case p != from && t.After(seen[p]):
				seen[p] = t
			}
		}
		if known {
			r.addPeer(c, from, now)
		}
	}
	out := slices.SortedFunc(maps.Keys(seen), func(a, b peer.ID) int {
		return cmp.Or(seen[b].Compare(seen[a]), cmp.Compare(a, b))
	})
	return out[:min(len(out), maxOthers)]
}

func (r *recentPeers) addPeer(c cid.Cid, from peer.ID, now time.Time) {
	peers := r.by[c]
	if peers == nil {
		r.pruneExpired(now)
		if len(r.by) >= maxRecentEntries {
			return
		}
		peers = map[peer.ID]time.Time{}
		r.by[c] = peers
	}
	if _, there := peers[from]; there || len(peers) < maxPeersPerEntry {
		peers[from] = now
	}
}

// pruneExpired drops the entries that no peer has asked for recently.
func (r *recentPeers) pruneExpired(now time.Time) {
	for c, peers := range r.by {
		live := false
		for _, t := range peers {
			live = live || now.Sub(t) <= recentTime
		}
		if !live {
			delete(r.by, c)
		}
	}
}
