package doctor

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/p2p"
)

// A new peer is asked for its time at the next poll, and then again after an interval.
const (
	clockPollInterval         = 10 * time.Second
	clockRecheckInterval      = 10 * time.Minute
	wrongClockRecheckInterval = time.Minute
)

// clockWatch logs differences between this host's clock and those of connected nodes. Nothing else
// would show an operator why invites, sessions and certificates expire early.
type clockWatch struct {
	peers func() []p2p.PeerInfo
	ask   func(ctx context.Context, p peer.ID) (skew time.Duration, err error)
	now   func() time.Time
	log   *slog.Logger
	next  map[peer.ID]peerClock // of connected peers

	// onChange, if set, is called when a peer's clock starts to differ or agrees again.
	onChange func(p peer.ID, here, there string, differs bool)
	differ   map[peer.ID]bool

	offset atomic.Int64 // the majorityOffset of the last poll
}

// peerClock holds a peer's last result and when to ask it next, by the monotonic clock. A peer that
// has reconnected is asked at once, because it may have restarted with a different clock.
type peerClock struct {
	dueAt, connected time.Time
	skew             time.Duration // the peer's clock minus this host's
	answered         bool          // skew is valid
}

// WatchClocks compares this host's clock with those of its peers until ctx ends.
func (d *Doctor) WatchClocks(ctx context.Context) {
	for now := range wakeup.Every(ctx, clockPollInterval) {
		d.clocks.pollPeers(ctx, now)
	}
}

// pollPeers asks at most maxAskedPeers of the peers that are due at now.
func (c *clockWatch) pollPeers(ctx context.Context, now time.Time) {
	next := make(map[peer.ID]peerClock)
	asked := 0
	for _, p := range c.peers() {
		if p.Client {
			continue
		}
		due := c.next[p.ID]
		if !due.connected.Equal(p.Since) {
			due = peerClock{connected: p.Since}
		}
		next[p.ID] = due
		if now.Before(due.dueAt) || asked == maxAskedPeers {
			continue
		}
		asked++
		next[p.ID] = peerClock{dueAt: now.Add(clockRecheckInterval), connected: p.Since}
		actx, cancel := context.WithTimeout(ctx, askTimeout)
		skew, err := c.ask(actx, p.ID)
		cancel()
		if err != nil {
			c.log.Debug("cannot get the time of a peer", "peer", p.ID, "err", err)
			continue
		}
		turn := peerClock{dueAt: now.Add(clockRecheckInterval), connected: p.Since, skew: skew, answered: true}
		here, there := clockTexts(c.now(), skew)
		differs := skew.Abs() > maxClockSkew
		if c.onChange != nil && differs != c.differ[p.ID] {
			c.onChange(p.ID, here, there, differs)
		}
		delete(c.differ, p.ID)
		if differs {
			if c.differ == nil {
				c.differ = map[peer.ID]bool{}
			}
			c.differ[p.ID] = true
			turn.dueAt = now.Add(wrongClockRecheckInterval)
			c.log.Warn("the clocks of two hosts differ: this host's clock shows "+here+", and the peer's shows "+there, "peer", p.ID)
		}
		next[p.ID] = turn
	}
	c.next = next
	c.offset.Store(int64(majorityOffset(next)))
}

// ClockOffset returns how far this host's clock was ahead of most peers when WatchClocks last asked.
func (d *Doctor) ClockOffset() time.Duration { return time.Duration(d.clocks.offset.Load()) }

// majorityOffset returns how far this host's clock is ahead of most peers that answered, or a
// negative value if it is behind. Wrong clocks on up to half of the peers do not move it.
func majorityOffset(turns map[peer.ID]peerClock) time.Duration {
	var offsets []time.Duration
	for _, t := range turns {
		if t.answered {
			offsets = append(offsets, -t.skew)
		}
	}
	if len(offsets) == 0 {
		return 0
	}
	slices.Sort(offsets)
	low, high := offsets[(len(offsets)-1)/2], offsets[len(offsets)/2]
	return min(max(low, 0), high) // between the two medians, the value nearest to zero
}

// clockTexts formats now, and the time of a clock that differs from it by skew.
func clockTexts(now time.Time, skew time.Duration) (here, there string) {
	return now.UTC().Format(time.RFC3339), now.Add(skew).UTC().Format(time.RFC3339)
}
