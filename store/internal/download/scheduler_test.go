package download

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/store/internal/chunks"
)

// Two nodes fetch one pack. A segment that each leaves to the other would cost a second of waiting.
func TestEverySegmentIsAssignedToADownloader(t *testing.T) {
	const segments = 64
	now := time.Now()
	for _, selves := range [][2]peer.ID{{"a", "b"}, {"", ""}, {"a", ""}} {
		asked := map[int]bool{}
		for i, other := range []peer.ID{"b", "a"} {
			w := newScheduler(selves[i], nil, now, rand.New(rand.NewPCG(1, 2)))
			for key := range uint64(segments) {
				w.segments, w.keys = append(w.segments, segment{count: 1, missing: 1}), append(w.keys, key)
			}
			w.peers[other] = &remotePeer{id: other, progressAt: now}
			origin := &remotePeer{id: "origin", isOrigin: true}
			for seg, ok := w.pickSegment(origin, now); ok; seg, ok = w.pickSegment(origin, now) {
				asked[seg] = true
			}
		}
		if len(asked) != segments {
			t.Errorf("nodes %q together request only %d of %d segments without waiting", selves, len(asked), segments)
		}
	}
}

// offline is a network in which no peer is reachable.
type offline struct{ Network }

func (offline) Bulk(context.Context, peer.ID) (Stream, error) {
	return nil, errors.New("unreachable")
}

// An origin also names downloaders that have left. Waiting for one would cost progressTimeout.
func TestNoShareIsLeftToAnUnreachableFetcher(t *testing.T) {
	now := time.Now()
	w := &transfer{
		job: &Job{Network: offline{}}, wake: make(chan struct{}),
		sched: newScheduler("node", nil, now, rand.New(rand.NewPCG(1, 2))),
	}
	w.sched.segments = []segment{{count: 2, missing: 2}}
	away := &remotePeer{id: "away", progressAt: now}
	w.sched.peers[away.id] = away
	if _, err := w.openStream(t.Context(), away); err == nil {
		t.Fatal("opening a stream to an unreachable peer succeeded")
	}
	if len(w.sched.activeDownloaders(now)) != 0 {
		t.Error("an unreachable peer still counts as an active downloader")
	}
	w.sched.updatePeer(away, []chunks.Bitmap{{1}}, now)
	if len(w.sched.activeDownloaders(now)) != 1 {
		t.Error("the peer does not count as an active downloader after it reported progress")
	}
}
