package nodemesh

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/wakeup"
)

const (
	relayCheckInterval = 2 * time.Second
	// A search for a direct path lasts pathSearchTime. The pause before the next search doubles up
	// to maxPathSearchPause, because some NATs never let a connection through.
	pathSearchTime       = 20 * time.Second
	firstPathSearchPause = time.Minute
	maxPathSearchPause   = 15 * time.Minute
)

// pathSearch is the search for a direct path to one relayed member.
type pathSearch struct {
	until time.Time
	next  time.Time // when the next search starts
	pause time.Duration
}

// UpgradeRelayedConns replaces relayed connections with direct ones until ctx ends. Otherwise
// packs, form ssh and the ingress would use a relay for ever. The mesh's probes punch the holes in
// NATs, on the socket that QUIC shares.
func (m *Mesh) UpgradeRelayedConns(ctx context.Context) {
	searches := map[peer.ID]*pathSearch{}
	for now := range wakeup.Every(ctx, relayCheckInterval) {
		relayed := m.node.RelayedPeers()
		maps.DeleteFunc(searches, func(p peer.ID, _ *pathSearch) bool { return !slices.Contains(relayed, p) })
		for _, p := range relayed {
			s := searches[p]
			if s == nil {
				s = &pathSearch{until: now.Add(pathSearchTime), pause: firstPathSearchPause}
				s.next = s.until.Add(s.pause)
				searches[p] = s
			}
			if now.After(s.next) {
				s.pause = min(2*s.pause, maxPathSearchPause)
				s.until = now.Add(pathSearchTime)
				s.next = s.until.Add(s.pause)
			}
			if now.After(s.until) {
				continue
			}
			at, proved := m.carrier.FindDirectPath(p)
			if !proved {
				continue
			}
			if err := m.node.ConnectDirect(ctx, p, at); err != nil && ctx.Err() == nil {
				m.cfg.Logger.Debug("cannot replace a relayed connection with a direct one", "peer", p, "at", at, "err", err)
			}
		}
	}
}
