package store

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// Two nodes fetch one pack. A segment that each leaves to the other costs a second of waiting.
func TestEverySegmentFallsToSomeFetcher(t *testing.T) {
	const segments = 64
	now := time.Now()
	for _, selves := range [][2]peer.ID{{"a", "b"}, {"", ""}, {"a", ""}} {
		asked := map[int]bool{}
		for i, fellow := range []peer.ID{"b", "a"} {
			w := newWork(selves[i], nil, now, rand.New(rand.NewPCG(1, 2)))
			for key := range uint64(segments) {
				w.segments, w.keys = append(w.segments, segment{count: 1, missing: 1}), append(w.keys, key)
			}
			w.sources[fellow] = &source{id: fellow, moved: now}
			origin := &source{id: "origin", full: true}
			for seg, ok := w.pick(origin, now); ok; seg, ok = w.pick(origin, now) {
				asked[seg] = true
			}
		}
		if len(asked) != segments {
			t.Errorf("nodes %q ask for %d of %d segments at once", selves, len(asked), segments)
		}
	}
}

// An origin also names fetchers that have left since. Waiting for one costs fellowTime.
func TestNoShareIsLeftToAnUnreachableFetcher(t *testing.T) {
	now := time.Now()
	w := &swarm{
		j: &job{fetcher: fakeFetcher{newFakeNet(), "node"}}, wake: make(chan struct{}),
		work: newWork("node", nil, now, rand.New(rand.NewPCG(1, 2))),
	}
	w.work.segments = []segment{{count: 2, missing: 2}}
	away := &source{id: "away", moved: now}
	w.work.sources[away.id] = away
	if _, err := w.open(t.Context(), away); err == nil {
		t.Fatal("opened a stream to a peer that is away")
	}
	if len(w.work.fellows(now)) != 0 {
		t.Error("an unreachable fetcher still has a share")
	}
	w.work.update(away, []bits{{1}}, now)
	if len(w.work.fellows(now)) != 1 {
		t.Error("the fetcher has no share after it reported progress")
	}
}
