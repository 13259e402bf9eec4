package reconcile

import (
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// A link is judged by its last probes.
func TestLinks(t *testing.T) {
	const lost = 0
	fast, slow := 20*time.Millisecond, 1500*time.Millisecond
	for _, tt := range []struct {
		name string
		took []time.Duration // one a second, the last one now
		want Link
	}{
		{"a good line", []time.Duration{fast, fast, fast}, Link{Probes: 3}},
		{"loss", []time.Duration{fast, lost, slow, lost, fast}, Link{Probes: 5, Lost: 2, Slow: 1}},
		{"cut", []time.Duration{fast, lost, lost, lost, lost}, Link{Probes: 5, Lost: 4, Cut: true}},
		{"not cut yet", []time.Duration{fast, lost, lost, lost}, Link{Probes: 4, Lost: 3}},
		{"no longer cut", []time.Duration{lost, lost, lost, lost, fast}, Link{Probes: 5, Lost: 4}},
		{"only the last probes count", append(make([]time.Duration, 30), fast), Link{Probes: 16, Lost: 15}},
	} {
		l, peer := probeHistory{}, stmt.Key{1}
		const now = time.Hour
		for i, took := range tt.took {
			l.add(peer, probeResult{at: now - time.Duration(len(tt.took)-1-i)*time.Second, took: took})
		}
		if got := l.summarizeLinks(now)[peer]; got != tt.want {
			t.Errorf("%s: %+v, want %+v", tt.name, got, tt.want)
		}
		if got := l.summarizeLinks(now + time.Hour); len(got) > 0 {
			t.Errorf("%s: links an hour later: %v, want none", tt.name, got)
		}
	}
}
