package disklog

import (
	"math"
	"slices"
	"time"
)

// The guest waits for a standby that lags behind another, as long as that standby keeps leastPace of the speed that
// the other had before. Equal standbys so stay in step, and a slow one does not set the pace. The share is below a
// half, because two standbys may have one uplink.
const (
	leastPace = 0.4
	// mostPause is how far the standby may fall behind that pace.
	mostPause = time.Second
)

// progress is the number of bytes that the fastest standby had taken from its queue at some time.
type progress struct {
	at    time.Time
	bytes int64
}

// lag judges one standby.
type lag struct {
	// The speed is measured from the older of these. Buffers on the way would distort a short measurement.
	older, newer progress
	last         progress

	hasWaited, isWaiting bool          // the guest, since this standby was last level with the fastest
	perByte              float64       // nanoseconds at the least pace
	behind               time.Duration // that pace
}

// patience returns how long the guest waits for a standby with so many queued bytes, unless there is progress.
func (g *lag) patience(queued, queuedOfFastest int64, now progress) time.Duration {
	if queued < queueLimit/16 || g.older.at.IsZero() {
		g.older, g.newer = now, now
	} else if now.bytes-g.newer.bytes >= queueLimit {
		g.older, g.newer = g.newer, now
	}
	isFull := queued >= queueLimit*3/4
	switch {
	case queued-queuedOfFastest < queueLimit/16 || !g.hasWaited && !isFull:
		g.hasWaited = false
		return 0
	case !g.hasWaited:
		g.behind, g.perByte = 0, float64(now.at.Sub(g.older.at))/float64(max(now.bytes-g.older.bytes, queueLimit/16))/leastPace
	case g.isWaiting:
		g.behind += now.at.Sub(g.last.at)
	}
	timeFor := func(bytes int64) time.Duration { return time.Duration(float64(bytes) * g.perByte) }
	if g.hasWaited {
		g.behind = max(0, g.behind-timeFor(now.bytes-g.last.bytes))
	}
	g.last, g.hasWaited, g.isWaiting = now, true, isFull
	if !isFull {
		return 0
	}
	return mostPause + timeFor(queueLimit/32) - g.behind // a feed takes its queue in batches
}

// WriteWouldWait reports whether a write would now have to wait for standbys.
func (l *Log) WriteWouldWait() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	ok, _ := l.hasRoom()
	return !ok
}

// hasRoom is a condition for await. It slows the guest down to the standbys of the record.
func (l *Log) hasRoom() (ok bool, again time.Duration) {
	follows := func(f *feed) bool {
		return f.streaming && (slices.Contains(l.rule.Chosen.Standbys, f.to) || slices.Contains(l.rule.Newest().Standbys, f.to))
	}
	least := int64(math.MaxInt64)
	for _, f := range l.feeds {
		if follows(f) {
			least = min(least, f.queued)
		}
	}
	if least == math.MaxInt64 {
		return l.hasCredit(), heartbeat
	}
	now := progress{time.Now(), l.queuedSoFar - least}
	beyondHalf := func(n int64) int64 { return min(max(n-queueLimit/2, 0), l.burstLimit()) }
	ahead, mayBeAhead := beyondHalf(least), beyondHalf(l.speed.allowance(least, now))
	for _, f := range l.feeds {
		if !follows(f) {
			f.lag = lag{}
		} else if left := f.lag.patience(f.queued-ahead, least-ahead, now); left > 0 && f.isAlive() {
			again = min(left, heartbeat/4)
		}
	}
	return least < queueLimit/2+mayBeAhead && again == 0, again
}

// isAlive counts answers too, because one write to a slow link may take long.
func (f *feed) isAlive() bool { return f.isTakingData() || f.link().Silent < 2*heartbeat }

// hasCredit slows the guest down for a member whose catch-up would otherwise never end, unless that one hangs.
func (l *Log) hasCredit() bool {
	waits := false
	for _, f := range l.feeds {
		if f.losing && f.isTakingData() {
			if f.credit > 0 {
				return true
			}
			waits = true
		}
	}
	return !waits
}

func (f *feed) isTakingData() bool {
	return time.Since(f.began)-time.Duration(f.wrote.Load()) < 2*heartbeat
}
