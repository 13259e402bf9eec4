package main

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"regexp"
	"sync"
	"time"
)

// How often something that goes on is told: after a minute, after two more, and at
// last once an hour.
const (
	repeatAfter = time.Minute
	repeatMost  = time.Hour
	peerRepeat  = 5 * time.Minute // instead of the minute, of what a peer does
	mostRepeats = 1024            // things that are remembered as told
)

// anyNumber is one that differs each time, as in the name of a temporary file.
var anyNumber = regexp.MustCompile(`[0-9]{5,}`)

// repeats keeps what happens again and again from being told each time. It is safe
// for concurrent use.
type repeats struct {
	now func() time.Time

	mu   sync.Mutex
	told map[string]*repeat
}

type repeat struct {
	told, seen time.Time
	wait       time.Duration // from told until it is told again
	missed     int           // since told
}

func newRepeats(now func() time.Time) *repeats {
	return &repeats{now: now, told: map[string]*repeat{}}
}

// again says whether to tell of what, and how often it has happened since it was told
// last.
func (r *repeats) again(what string) (missed int, tell bool) { return r.againAfter(repeatAfter, what) }

// few is again for what is told five times before it is counted.
func (r *repeats) few(what string) (missed int, tell bool) {
	for i := range 5 {
		if missed, tell = r.again(fmt.Sprintf("%s #%d", what, i)); tell {
			break
		}
	}
	return missed, tell
}

// againAfter is again with another time until the first repeat is told.
func (r *repeats) againAfter(first time.Duration, what string) (missed int, tell bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	x := r.told[what]
	if x == nil || now.Sub(x.seen) > repeatMost {
		if len(r.told) >= mostRepeats {
			maps.DeleteFunc(r.told, func(_ string, x *repeat) bool { return now.Sub(x.seen) > repeatAfter })
		}
		if len(r.told) < mostRepeats {
			r.told[what] = &repeat{told: now, seen: now, wait: first}
		}
		return 0, true
	}
	x.seen = now
	if x.missed++; now.Sub(x.told) < x.wait {
		return 0, false
	}
	missed = x.missed
	x.told, x.wait, x.missed = now, min(2*x.wait, repeatMost), 0
	return missed, true
}

// calmHandler passes a warning or an error on once, and then now and then with a
// count. So it does with what a peer is refused for: a machine that was taken out and runs
// on comes back each second.
type calmHandler struct {
	slog.Handler
	repeats *repeats
	context string // what With has added
}

// Handle implements slog.Handler.
func (h calmHandler) Handle(ctx context.Context, r slog.Record) error {
	what, first := h.context+r.Message, repeatAfter
	if refused := refusedPeer(r); refused != "" && r.Level >= slog.LevelInfo {
		what, first = what+refused, peerRepeat
	} else if r.Level < slog.LevelWarn {
		return h.Handler.Handle(ctx, r)
	} else {
		r.Attrs(func(a slog.Attr) bool { what += " " + anyNumber.ReplaceAllString(a.String(), "#"); return true })
	}
	missed, tell := h.repeats.againAfter(first, what)
	if !tell {
		return nil
	}
	if missed > 0 {
		r = r.Clone()
		r.AddAttrs(slog.Int("times", missed))
	}
	return h.Handler.Handle(ctx, r)
}

// refusedPeer is the peer and the reason of a record that has both; else empty. What else
// it says, as the port that the peer came from, is another each time.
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

// WithAttrs implements slog.Handler.
func (h calmHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return calmHandler{h.Handler.WithAttrs(attrs), h.repeats, fmt.Sprint(h.context, attrs)}
}

// WithGroup implements slog.Handler.
func (h calmHandler) WithGroup(name string) slog.Handler {
	return calmHandler{h.Handler.WithGroup(name), h.repeats, h.context + name + "."}
}
