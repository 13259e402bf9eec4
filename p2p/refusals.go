package p2p

import (
	"maps"
	"slices"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt/codes"
)

// refusals stores the reasons of the peers that refused this node. The zero value is ready to use.
type refusals struct {
	mu sync.Mutex
	by map[peer.ID]*RefusedError
}

const maxRefusals = 64

func (r *refusals) add(e *RefusedError) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.by == nil || len(r.by) >= maxRefusals {
		r.by = make(map[peer.ID]*RefusedError)
	}
	r.by[e.Peer] = e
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
	var out []string
	for _, e := range n.refusals.by {
		out = append(out, e.Reason)
	}
	slices.Sort(out)
	return out
}

// IsRefusedWith reports whether a peer refused this node with that code at the last attempt.
func (n *Node) IsRefusedWith(code codes.Code) bool {
	n.refusals.mu.Lock()
	defer n.refusals.mu.Unlock()
	return slices.ContainsFunc(slices.Collect(maps.Values(n.refusals.by)), func(e *RefusedError) bool { return e.Code == code })
}
