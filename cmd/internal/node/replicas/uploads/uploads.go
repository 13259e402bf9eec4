// Package uploads limits the disk space that public members can fill by sending packs to a node.
//
// Guarantees: within one window, all of them together send at most a quarter of the node's offer, and
// one of them an eighth.
//
// Not guaranteed: fairness. Somebody with many keys can use the space up for that long.
package uploads

import (
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Ledger counts recent uploads. Set the exported fields before its first use.
type Ledger struct {
	Offer  func() uint64 // bytes of disk that the node offers
	Window time.Duration // after which the store has collected a pack that no instance uses
	Now    func() time.Time

	mu      sync.Mutex
	uploads []*Upload
}

// Upload is one transfer.
type Upload struct {
	ledger *Ledger
	owner  stmt.Key
	bytes  uint64
	ended  time.Time // zero while it runs
}

// Begin starts an upload. The caller must call End.
func (l *Ledger) Begin(owner stmt.Key) *Upload {
	l.mu.Lock()
	defer l.mu.Unlock()
	u, now := &Upload{ledger: l, owner: owner}, l.Now()
	l.uploads = slices.DeleteFunc(l.uploads, func(o *Upload) bool { return !o.ended.IsZero() && (o.bytes == 0 || now.Sub(o.ended) >= l.Window) })
	l.uploads = append(l.uploads, u)
	return u
}

// Reserve sets the size of the upload, unless that is more than room, which is what the other uploads
// have left for it.
func (u *Upload) Reserve(bytes uint64) (room uint64, ok bool) {
	l := u.ledger
	l.mu.Lock()
	defer l.mu.Unlock()
	all, own := l.Offer()/4, l.Offer()/8
	for _, o := range l.uploads {
		if o == u {
			continue
		}
		all -= min(all, o.bytes)
		if o.owner == u.owner {
			own -= min(own, o.bytes)
		}
	}
	if room = min(all, own); bytes > room {
		return room, false
	}
	u.bytes = bytes
	return room, true
}

// End records how many bytes have arrived, whether or not the pack is complete.
func (u *Upload) End(arrived uint64) {
	u.ledger.mu.Lock()
	defer u.ledger.mu.Unlock()
	u.bytes, u.ended = arrived, u.ledger.Now()
}
