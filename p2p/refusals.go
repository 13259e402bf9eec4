package p2p

import (
	"maps"
	"slices"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"
)

// refusals stores the reasons of the peers that refused this node. The zero value is ready to use.
type refusals struct {
	mu sync.Mutex
	by map[peer.ID]string
}

const maxRefusals = 64

func (r *refusals) add(p peer.ID, reason string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.by == nil || len(r.by) >= maxRefusals {
		r.by = make(map[peer.ID]string)
	}
	r.by[p] = reason
}

func (r *refusals) remove(p peer.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.by, p)
}

// RefusalReasons returns the reasons of the peers that refused this node at the last attempt. Each is
// the peer's own text, on one line of at most MaxReason bytes.
func (n *Node) RefusalReasons() []string {
	n.refusals.mu.Lock()
	defer n.refusals.mu.Unlock()
	return slices.Sorted(maps.Values(n.refusals.by))
}
