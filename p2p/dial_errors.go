package p2p

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"
)

// dialErrors stores why the last dial of each known peer failed. The zero value is ready to use.
type dialErrors struct {
	mu sync.Mutex
	by map[peer.ID]error
}

// record stores err, or with nil forgets the peer's error.
func (d *dialErrors) record(p peer.ID, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if delete(d.by, p); err == nil {
		return
	}
	if d.by == nil || len(d.by) >= maxRefusals {
		d.by = map[peer.ID]error{}
	}
	d.by[p] = err
}

// DialErrors returns the errors of the last attempts to reach the bootstrap peers and other known
// peers, in any order.
func (n *Node) DialErrors() []error {
	n.redial.failures.mu.Lock()
	defer n.redial.failures.mu.Unlock()
	return slices.Collect(maps.Values(n.redial.failures.by))
}

// IsClockError reports whether a dial failed because the clocks of the two hosts differ.
func IsClockError(err error) bool { return strings.Contains(err.Error(), outOfDate+": ") }
