package proc

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// Ticks records when VMs ran, from their periodic output and not from any report. The zero value is
// ready to use.
type Ticks struct {
	// Pause must exceed the interval between two ticks of a running VM.
	Pause time.Duration

	mu    sync.Mutex
	spans []Span // in the order of From
}

// Span is a period in which a replica's VM ran on a node. It ticked at both ends, and at least
// every Pause in between.
type Span struct {
	Node     int
	Instance string
	Slot     int
	From, To time.Time
}

// Ticked records that a VM ran at some moment between then and now.
func (t *Ticks) Ticked(node int, instance string, slot int, then, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range t.spans {
		if s := &t.spans[i]; s.Node == node && s.Instance == instance && s.Slot == slot && then.Sub(s.To) < t.Pause {
			if now.After(s.To) {
				s.To = now
			}
			return
		}
	}
	t.spans = append(t.spans, Span{node, instance, slot, then, now})
}

// Since reports whether a VM on a node has ticked since then.
func (t *Ticks) Since(node int, then time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.spans, func(s Span) bool { return s.Node == node && s.To.After(then) })
}

// Forgive drops the spans of a node that end between two times, and returns their total length.
func (t *Ticks) Forgive(node int, from, to time.Time) (length time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.spans = slices.DeleteFunc(t.spans, func(s Span) bool {
		in := s.Node == node && s.To.After(from) && s.To.Before(to)
		if in {
			length += s.To.Sub(s.From)
		}
		return in
	})
	return length
}

// All returns the spans so far.
func (t *Ticks) All() []Span {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.spans)
}

// Spans returns the spans of an instance, sorted by start.
func (t *Ticks) Spans(instance string) []Span {
	t.mu.Lock()
	defer t.mu.Unlock()
	out := slices.DeleteFunc(slices.Clone(t.spans), func(s Span) bool { return s.Instance != instance })
	slices.SortStableFunc(out, func(a, b Span) int { return a.From.Compare(b.From) })
	return out
}

// Twice describes each period in which two VMs of an instance ran at once.
func (t *Ticks) Twice(instance string) (out []string) {
	var last Span // the span that ends last so far
	for _, s := range t.Spans(instance) {
		if last.Node != s.Node && s.From.Before(last.To) {
			both := min(s.To.Sub(s.From), last.To.Sub(s.From))
			out = append(out, fmt.Sprintf("it ran on n%d and n%d at once for %v", last.Node, s.Node, both.Round(time.Millisecond)))
		}
		if s.To.After(last.To) {
			last = s
		}
	}
	return out
}
