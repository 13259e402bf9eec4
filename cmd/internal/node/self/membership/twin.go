package membership

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// A twin is another host that runs with this node's key, usually from a copy of --data. Package
// crdt detects it and decides which of the two continues. The other one leaves the network.

const twinCheckInterval = 5 * time.Second

// ClearResolvedTwin clears the twin alarm once the other host has joined with its own key.
// Following the alarm's advice would then destroy a healthy node.
func (s *Own) ClearResolvedTwin(ctx context.Context) {
	for range wakeup.Every(ctx, twinCheckInterval) {
		if at := s.cfg.State.Twin(); at != "" && HasOwnKey(s.cfg.State.View().Nodes(), s.cfg.Identity.NodeKey(), at, s.cfg.IsAlive) {
			s.cfg.Logger.Info("the other host that ran with this node's key now has its own key", "address", DisplayAddr(at))
			s.cfg.State.ForgetTwin()
		}
	}
}

// HasOwnKey reports whether a live node with a different key has the twin's address. That host has
// been cleaned, and cleaning it again would destroy a healthy node.
func HasOwnKey(nodes []crdt.Node, key stmt.Key, at string, alive func(stmt.Key) bool) bool {
	at, _, _ = strings.Cut(at, "/p2p/")
	return at != "" && slices.ContainsFunc(nodes, func(n crdt.Node) bool {
		return n.Key != key && alive(n.Key) && slices.ContainsFunc(n.Addrs, func(a string) bool {
			a, _, _ = strings.Cut(a, "/p2p/")
			return a == at
		})
	})
}

// DisplayAddr formats a twin's address for people.
func DisplayAddr(addr string) string {
	addr, _, _ = strings.Cut(addr, "/p2p/")
	return cmp.Or(strings.TrimPrefix(addr, "?"), "an unknown address")
}
