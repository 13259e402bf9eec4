package p2p

import (
	"maps"
	"slices"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// maxFailures limits the peers in a lastFailures, which starts over when it is full.
const maxFailures = 64

// lastFailures stores why the last attempt with each peer failed. The zero value is ready to use.
type lastFailures[E comparable] struct {
	mu sync.Mutex
	by map[peer.ID]E
}

// record stores err, or with nil forgets the peer's error.
func (f *lastFailures[E]) record(p peer.ID, err E) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var none E
	delete(f.by, p)
	if err == none {
		return
	}
	if f.by == nil || len(f.by) >= maxFailures {
		f.by = map[peer.ID]E{}
	}
	f.by[p] = err
}

// list returns the errors in any order.
func (f *lastFailures[E]) list() []E {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Values(f.by))
}

// DialErrors returns the errors of the last attempts to reach the bootstrap peers and other known
// peers, in any order.
func (n *Node) DialErrors() []error { return n.redial.failures.list() }

// RefusalReasons returns the reasons of the peers that refused this node at the last attempt. Each is
// the peer's own text, on one line of at most MaxReason bytes.
func (n *Node) RefusalReasons() []string {
	reasons := lists.Map(n.refusals.list(), func(e *RefusedError) string { return e.Reason })
	slices.Sort(reasons)
	return reasons
}

// IsRefusedWith reports whether a peer refused this node with that code at the last attempt.
func (n *Node) IsRefusedWith(code codes.Code) bool {
	return slices.ContainsFunc(n.refusals.list(), func(e *RefusedError) bool { return e.Code == code })
}
