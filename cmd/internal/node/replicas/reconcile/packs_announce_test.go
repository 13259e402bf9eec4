package reconcile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

type announceRecorder struct {
	*fakeStore
	since time.Time

	mu    sync.Mutex
	alone bool // nobody is connected
	said  map[string][]time.Duration
}

func (c *announceRecorder) Announce(_ context.Context, root cid.Cid) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.alone {
		return errors.New("failed to find any peer in table")
	}
	c.said[root.String()] = append(c.said[root.String()], time.Since(c.since))
	return nil
}

// Other nodes forget after 48 hours which node has a pack. So all packs are announced soon after
// the start, once a peer is connected, and again well within that time.
func TestPacksAreAnnouncedAgainAndAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		said := &announceRecorder{fakeStore: newFakeStore(newLibrary()), since: began, alone: true, said: map[string][]time.Duration{}}
		for i := range 200 {
			said.here[cidOf(fmt.Sprint(i)).String()] = true
		}
		now := func() time.Duration { return time.Since(began) }
		p := newPacks(Config{Content: said, Keeper: said, Now: now, Logger: slog.New(slog.DiscardHandler)}, func() time.Duration { return 0 }, func() {})
		ctx, cancel := context.WithCancel(t.Context())
		var run sync.WaitGroup
		run.Go(func() { _ = p.run(ctx) }) // it returns nil
		time.Sleep(5 * time.Minute)
		said.mu.Lock()
		said.alone = false
		said.mu.Unlock()
		time.Sleep(5 * time.Minute)
		late := cidOf("late").String()
		said.fakeStore.mu.Lock()
		said.here[late] = true
		said.fakeStore.mu.Unlock()
		p.scanStore(ctx)
		time.Sleep(7 * 24 * time.Hour)
		cancel()
		run.Wait()

		minutes := map[time.Duration]int{}
		for c, at := range said.said {
			if first := at[0]; c != late && first > 10*time.Minute || c == late && first > 11*time.Minute {
				t.Errorf("%s was first announced only after %s", c, first)
			}
			for i, a := range at[1:] {
				if a-at[i] > 24*time.Hour {
					t.Errorf("%s had a gap of %s between announcements, want at most 24h", c, a-at[i])
				}
				if a > 3*24*time.Hour {
					minutes[a.Truncate(time.Minute)]++
				}
			}
			if at[len(at)-1] < 6*24*time.Hour {
				t.Errorf("%s was last announced at %s, want announcements to continue", c, at[len(at)-1])
			}
		}
		if len(said.said) != 201 {
			t.Errorf("%d packs were announced, want 201", len(said.said))
		}
		for minute, n := range minutes {
			if n > 20 {
				t.Errorf("%d announcements in the minute at %s, want at most 20", n, minute)
			}
		}
	})
}

// A node record has room for only some packs. Those that peers look for come first.
func TestNodeRecordListsNeededPacksFirst(t *testing.T) {
	now := time.Hour
	s := newFakeStore(newLibrary())
	p := packsOf(s, &now)
	var all []string
	for i := range 200 {
		c := cidOf(fmt.Sprint(i)).String()
		s.here[c] = true
		all = append(all, c)
	}
	slices.Sort(all)
	p.scanStore(t.Context())
	runs, elsewhere := []string{all[150], all[199]}, []string{all[120], all[198]}
	var w world.World
	for _, c := range append(slices.Clone(elsewhere), runs...) {
		w.Instances = append(w.Instances, appspec.Spec{Pack: c})
	}
	p.setWanted(nil, runs, w, true)
	got := p.completePacks()
	if want := append(slices.Clone(runs), elsewhere...); !slices.Equal(got[:4], want) {
		t.Errorf("first come %v, want %v", got[:4], want)
	}
	if rest := got[4:]; len(got) != 200 || !slices.IsSorted(rest) {
		t.Errorf("%d packs listed (want 200); the remaining packs are sorted: %v", len(got), slices.IsSorted(rest))
	}
}
