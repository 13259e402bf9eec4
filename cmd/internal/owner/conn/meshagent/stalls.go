package meshagent

import (
	"context"
	"time"

	"github.com/formthefog/formation/wg"
)

// A replica that moves live keeps its connections, but cannot reach a device from its new host. The
// device must find it. So the device updates its peers early when one falls silent during traffic.

const (
	stallInterval = time.Second // between two looks at the counters
	stallLooks    = 8           // how many looks after its last traffic a silent peer counts as stalled
	keepaliveSize = 32
	// refreshShare bounds the cost of early updates: they take at most one in so many parts of the time.
	refreshShare = 5
)

// stallDetector compares the counters of peers with those of its last look.
type stallDetector map[wg.Key]peerTraffic

type peerTraffic struct {
	sent, received int64
	looksLeft      int
	isUnlisted     bool
}

// look reports whether a peer with recent traffic has sent nothing since the last look.
func (d *stallDetector) look(peers []wg.Status) (stalled bool) {
	next := make(stallDetector, len(peers))
	for _, p := range peers {
		last := (*d)[p.Key]
		now := peerTraffic{sent: p.Sent, received: p.Received, looksLeft: max(last.looksLeft-1, 0)}
		if p.Sent > last.sent+keepaliveSize || p.Received > last.received+keepaliveSize {
			now.looksLeft = stallLooks
		}
		next[p.Key], stalled = now, stalled || now.looksLeft > 0 && p.Received == last.received
	}
	for key, last := range *d { // any order: entries are independent
		if _, listed := next[key]; listed || last.looksLeft == 0 {
			continue
		}
		// It may be between two claims. The count begins again, because it may have been silent while its memory moved.
		if !last.isUnlisted {
			last.looksLeft = stallLooks
		}
		if last.looksLeft > 1 {
			next[key], stalled = peerTraffic{looksLeft: last.looksLeft - 1, isUnlisted: true}, true
		}
	}
	*d = next
	return stalled
}

// awaitRefresh waits for at most limit. After least, it also returns when a peer stalls.
func (m *Mesh) awaitRefresh(ctx context.Context, stalls *stallDetector, least, limit time.Duration) {
	began, due, looks := time.Now(), time.After(limit), time.NewTicker(stallInterval)
	defer looks.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-due:
			return
		case <-m.refreshRequests:
			return
		case <-looks.C:
			peers, err := m.device.Peers()
			if err != nil {
				m.cfg.Log.Debug("mesh: cannot read the counters of the peers", "err", err)
			} else if stalls.look(peers) && time.Since(began) >= least {
				return
			}
		}
	}
}
