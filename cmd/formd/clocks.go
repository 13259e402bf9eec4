package main

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/p2p"
)

// wallClock is what the clock of this machine says; tests set it wrong.
var wallClock = time.Now

// How often peers are asked for their time: each one when it is new, and again later.
const (
	clockLook  = 10 * time.Second // for new peers
	clockAgain = 10 * time.Minute
	clockWrong = time.Minute // a peer whose clock differed
)

// clockWatch compares the clock of this machine with those of connected nodes, and has
// the log say where they differ. Invites, sessions and certificates end by clocks, and
// nothing else tells an operator why they do so too early.
type clockWatch struct {
	peers func() []p2p.PeerInfo
	ask   func(ctx context.Context, p peer.ID) (skew time.Duration, err error)
	now   func() time.Time
	log   *slog.Logger
	next  map[peer.ID]clockTurn // of connected peers

	// told is told of peers whose clocks began to differ, or agree again. It may be nil.
	told   func(p peer.ID, here, there string, differs bool)
	differ map[peer.ID]bool

	offset atomic.Int64 // see lastOffset
}

// clockTurn is when a peer is asked, by this process's own time. One that has connected
// anew since may have been restarted, with another clock: it is asked at once.
type clockTurn struct {
	at, connected time.Time
	skew          time.Duration // the peer's clock minus this machine's
	answered      bool          // skew is known
}

func (c *clockWatch) run(ctx context.Context) {
	tick := time.NewTicker(clockLook)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			c.look(ctx, time.Now())
		}
	}
}

// look asks those peers that are due at now, a few at a time.
func (c *clockWatch) look(ctx context.Context, now time.Time) {
	next := make(map[peer.ID]clockTurn)
	asked := 0
	for _, p := range c.peers() {
		if p.Client {
			continue
		}
		due := c.next[p.ID]
		if !due.connected.Equal(p.Since) {
			due = clockTurn{connected: p.Since}
		}
		if next[p.ID] = due; now.Before(due.at) || asked == askMost {
			continue
		}
		asked++
		next[p.ID] = clockTurn{at: now.Add(clockAgain), connected: p.Since}
		actx, cancel := context.WithTimeout(ctx, askTimeout)
		skew, err := c.ask(actx, p.ID)
		cancel()
		if err != nil {
			c.log.Debug("a peer does not tell its time", "peer", p.ID, "err", err)
			continue
		}
		turn := clockTurn{at: now.Add(clockAgain), connected: p.Since, skew: skew, answered: true}
		here, there := clockTexts(c.now(), skew)
		differs := skew.Abs() > skewMost
		if c.told != nil && differs != c.differ[p.ID] {
			c.told(p.ID, here, there, differs)
		}
		delete(c.differ, p.ID)
		if differs {
			if c.differ == nil {
				c.differ = map[peer.ID]bool{}
			}
			c.differ[p.ID] = true
			turn.at = now.Add(clockWrong)
			c.log.Warn("the clocks of two machines differ: this machine's says "+here+", the peer's "+there, "peer", p.ID)
		}
		next[p.ID] = turn
	}
	c.next = next
	c.offset.Store(int64(majorityOffset(next)))
}

// lastOffset is the majorityOffset of the last look. Any goroutine may call it.
func (c *clockWatch) lastOffset() time.Duration { return time.Duration(c.offset.Load()) }

// majorityOffset is how far this machine's clock is ahead of more than half of the peers
// that answered; negative: behind. Wrong clocks on half of them, or fewer, do not move it.
func majorityOffset(turns map[peer.ID]clockTurn) time.Duration {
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

// clockTexts are the times of this machine and of one whose clock differs by skew.
func clockTexts(now time.Time, skew time.Duration) (here, there string) {
	return now.UTC().Format(time.RFC3339), now.Add(skew).UTC().Format(time.RFC3339)
}
