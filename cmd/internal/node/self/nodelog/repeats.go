package nodelog

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"sync"
	"time"
)

// A repeating message is reported after one minute, then at doubling intervals up to an hour.
const (
	firstRepeatInterval = time.Minute
	maxRepeatInterval   = time.Hour
	peerRepeatInterval  = 5 * time.Minute // the first interval for a refused peer
	maxTrackedRepeats   = 1024            // messages that are tracked
)

// longNumber matches numbers that differ each time, as in the name of a temporary file.
var longNumber = regexp.MustCompile(`[0-9]{5,}`)

// RepeatLimiter suppresses repeated messages. It is safe for concurrent use.
type RepeatLimiter struct {
	now func() time.Time

	mu       sync.Mutex
	messages map[string]*repeatedMessage
}

type repeatedMessage struct {
	reportedAt, seenAt time.Time
	wait               time.Duration // from reportedAt until the next report
	missed             int           // occurrences since reportedAt
}

// NewRepeatLimiter returns a limiter that has seen no message.
func NewRepeatLimiter(now func() time.Time) *RepeatLimiter {
	return &RepeatLimiter{now: now, messages: map[string]*repeatedMessage{}}
}

// ShouldReport allows the first event with a key, and its repeats only at growing intervals.
func (r *RepeatLimiter) ShouldReport(key string) bool {
	_, report := r.shouldReport(firstRepeatInterval, key)
	return report
}

// ShouldReportBurst is shouldReport, but lets the first five occurrences through.
func (r *RepeatLimiter) ShouldReportBurst(key string) (missed int, report bool) {
	for i := range 5 {
		if missed, report = r.shouldReport(firstRepeatInterval, fmt.Sprintf("%s #%d", key, i)); report {
			break
		}
	}
	return missed, report
}

// shouldReport reports whether to show a message now, and how often it occurred since it was shown.
// first is the interval until the first repetition is shown.
func (r *RepeatLimiter) shouldReport(first time.Duration, key string) (missed int, report bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	x := r.messages[key]
	if x == nil || now.Sub(x.seenAt) > maxRepeatInterval {
		if len(r.messages) >= maxTrackedRepeats {
			maps.DeleteFunc(r.messages, func(_ string, x *repeatedMessage) bool { return now.Sub(x.seenAt) > firstRepeatInterval })
		}
		if len(r.messages) < maxTrackedRepeats {
			r.messages[key] = &repeatedMessage{reportedAt: now, seenAt: now, wait: first}
		}
		return 0, true
	}
	x.seenAt = now
	if x.missed++; now.Sub(x.reportedAt) < x.wait {
		return 0, false
	}
	missed = x.missed
	x.reportedAt, x.wait, x.missed = now, min(2*x.wait, maxRepeatInterval), 0
	return missed, true
}

// dedupHandler logs a warning or an error once, and then occasionally with a count. It does the
// same for refusals of a peer, because a removed node that still runs reconnects every second.
type dedupHandler struct {
	slog.Handler
	repeats *RepeatLimiter
	context string // the attributes and groups that were added
}

// Handle implements slog.Handler.
func (h dedupHandler) Handle(ctx context.Context, r slog.Record) error {
	key, first := h.context+r.Message, firstRepeatInterval
	if refused := refusedPeer(r); refused != "" && r.Level >= slog.LevelInfo {
		key, first = key+refused, peerRepeatInterval
	} else if r.Level < slog.LevelWarn {
		return h.Handler.Handle(ctx, r)
	} else {
		r.Attrs(func(a slog.Attr) bool { key += " " + longNumber.ReplaceAllString(a.String(), "#"); return true })
	}
	missed, report := h.repeats.shouldReport(first, key)
	if !report {
		return nil
	}
	if missed > 0 {
		r = r.Clone()
		r.AddAttrs(slog.Int("times", missed))
	}
	return h.Handler.Handle(ctx, r)
}

// refusedPeer returns the peer and the reason of a record that has both, or "". It ignores other
// attributes, such as the source port, because they differ each time.
func refusedPeer(r slog.Record) string {
	var peer, reason string
	r.Attrs(func(a slog.Attr) bool {
		switch a.Key {
		case "peer":
			peer = a.String()
		case "reason":
			reason = a.String()
		}
		return true
	})
	if peer == "" || reason == "" {
		return ""
	}
	return " " + peer + " " + reason
}

func (h dedupHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return dedupHandler{h.Handler.WithAttrs(attrs), h.repeats, fmt.Sprint(h.context, attrs)}
}

func (h dedupHandler) WithGroup(name string) slog.Handler {
	return dedupHandler{h.Handler.WithGroup(name), h.repeats, h.context + name + "."}
}
