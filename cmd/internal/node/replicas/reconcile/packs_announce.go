package reconcile

import (
	"context"
	"maps"
	"math/rand/v2"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/internal/wakeup"
)

// Announcer announces to the network that a pack is on this node. *store.Store implements it. If
// the Keeper implements it too, the Reconciler announces all complete packs periodically.
type Announcer interface {
	Announce(ctx context.Context, root cid.Cid) error
}

const (
	// announceEvery is how often a pack is announced. Other nodes forget an
	// announcement after 48 hours, and when they restart.
	announceEvery = 12 * time.Hour
	// announcePause is the pause between two announcements, so that a node with hundreds of packs
	// does not flood the network when it starts.
	announcePause = 200 * time.Millisecond
	// announceRetry is the pause after a failed announcement, usually because no peer is connected
	// yet. The pack that failed is retried after announceAgain.
	announceRetry = 10 * time.Second
	announceAgain = time.Minute
)

func (p *packCache) announceLoop(ctx context.Context) {
	to, ok := p.keeper.(Announcer)
	if !ok {
		return
	}
	due := map[string]time.Duration{} // by pack; a missing pack is due at once
	timer := time.NewTimer(0)
	defer timer.Stop()
	for wakeup.WaitEither(ctx, p.found, timer.C) {
		next, wait := p.nextToAnnounce(due)
		if next == "" {
			timer.Reset(wait)
			continue
		}
		c, err := cid.Decode(next)
		if err == nil {
			err = to.Announce(ctx, c)
		}
		if err != nil {
			if ctx.Err() == nil {
				p.log.Debug("cannot announce a pack; will try again", "pack", next, "err", err)
			}
			due[next] = p.now() + announceAgain
			timer.Reset(announceRetry)
			continue
		}
		// Add jitter, so that packs do not stay due at the same time.
		due[next] = p.now() + announceEvery - rand.N(announceEvery/2)
		timer.Reset(announcePause)
	}
}

// nextToAnnounce returns a pack that is due, preferring those of running instances. If none is due,
// it returns how long to wait. It also forgets packs that are gone.
func (p *packCache) nextToAnnounce(due map[string]time.Duration) (string, time.Duration) {
	held, now, wait := p.completePacks(), p.now(), time.Hour // the clock may jump after a sleep
	for _, c := range held {
		at, known := due[c]
		if !known || at <= now {
			return c, 0
		}
		wait = min(wait, at-now)
	}
	// A pack that is still due is gone, or it would have been returned.
	maps.DeleteFunc(due, func(_ string, at time.Duration) bool { return at <= now })
	return "", wait
}
