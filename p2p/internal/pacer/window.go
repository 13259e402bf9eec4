package pacer

import "time"

const (
	// queueTime is how long bulk data may make other data wait, besides a quarter of the path's round trip.
	queueTime = 25 * time.Millisecond
	// lateTime is how long all echoes must be late before the window shrinks. A busy processor delays single ones.
	lateTime = 250 * time.Millisecond

	leastWindow = 24 << 10
	firstWindow = 128 << 10
	mostWindow  = 32 << 20
)

// window decides how many bytes may be on their way: what the path delivers in the allowed time.
type window struct {
	bytes int64
	// empty is the round trip without bulk data. A queue that others cause is a part of it, so they cannot
	// crowd the bulk data out.
	empty time.Duration

	lateSince time.Time // zero: the last echo was in time
	bestLate  int64     // the largest window that a late echo has shown since then
}

// noteEcho takes the round trip of a mark, and the bytes that were on their way before it.
func (w *window) noteEcho(trip time.Duration, ahead int64, now time.Time) {
	if ahead == 0 || trip < w.empty {
		w.empty = trip
	}
	if ahead == 0 {
		return
	}
	allowed := w.empty + w.empty/4 + queueTime
	fits := int64(float64(ahead) * min(2, float64(allowed)/float64(trip+1)))
	switch {
	case trip <= allowed:
		w.bytes, w.lateSince = min(max(w.bytes, fits), mostWindow), time.Time{}
	case w.lateSince.IsZero():
		w.lateSince, w.bestLate = now, fits
	default:
		if w.bestLate = max(w.bestLate, fits); now.Sub(w.lateSince) >= lateTime {
			w.bytes, w.lateSince = max(min(w.bytes, w.bestLate), leastWindow), time.Time{}
		}
	}
}

// piece is the most bytes that one stream writes in its turn, and the least between two marks.
func (w *window) piece() int64 { return w.bytes / 4 }
