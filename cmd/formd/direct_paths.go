package main

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

const (
	// straightEvery is how often relayed connections are looked at.
	straightEvery = 2 * time.Second
	// seekFor is for how long the mesh looks for a straight path to a relayed member. It
	// tries again after seekPause, doubled up to seekLimit: some NATs let nobody through.
	seekFor   = 20 * time.Second
	seekPause = time.Minute
	seekLimit = 15 * time.Minute
)

// seeking is the search for a straight path to one relayed member.
type seeking struct {
	until time.Time
	next  time.Time // when it begins anew
	pause time.Duration
}

// straighten makes relayed connections direct until ctx ends: packs, form ssh and the
// ingress would go through a third node for ever. The mesh's probes find the holes in
// NATs, on the socket that QUIC shares.
func (d *formd) straighten(ctx context.Context) error {
	tick := time.NewTicker(straightEvery)
	defer tick.Stop()
	seeks := map[peer.ID]*seeking{}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		relayed := d.node.Relayed()
		maps.DeleteFunc(seeks, func(p peer.ID, _ *seeking) bool { return !slices.Contains(relayed, p) })
		now := time.Now()
		for _, p := range relayed {
			s := seeks[p]
			if s == nil {
				s = &seeking{until: now.Add(seekFor), pause: seekPause}
				s.next = s.until.Add(s.pause)
				seeks[p] = s
			}
			if now.After(s.next) {
				s.pause = min(2*s.pause, seekLimit)
				s.until = now.Add(seekFor)
				s.next = s.until.Add(s.pause)
			}
			if now.After(s.until) {
				continue
			}
			at, proved := d.mesh.carrier.Seek(p)
			if !proved {
				continue
			}
			if err := d.node.Straighten(ctx, p, at); err != nil && ctx.Err() == nil {
				d.log.Debug("a relayed connection stays", "peer", p, "at", at, "err", err)
			}
		}
	}
}
