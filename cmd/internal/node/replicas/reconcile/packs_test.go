package reconcile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// packsOf returns a packCache over a fakeStore, with the test's clock and without its loop.
func packsOf(s *fakeStore, now *time.Duration) *packCache {
	return newPacks(Config{
		Content: s, Keeper: s, Now: func() time.Duration { return *now }, Logger: slog.New(slog.DiscardHandler),
	}, func() time.Duration { return 0 }, func() {})
}

// An invalid CID is neither leased nor passed to the store to keep, even if it is requested or
// signed.
func TestOddCIDsAreNotKept(t *testing.T) {
	const odd = "bafyqaaa" // DAG-CBOR, identity hash of nothing
	now := time.Hour
	p := packsOf(newFakeStore(newLibrary()), &now)
	if err := p.fetchNow(context.Background(), cid.MustParse(odd), nil, nil); !errors.Is(err, store.ErrCorrupt) {
		t.Errorf("fetch: %v", err)
	}
	if len(p.leases) != 0 {
		t.Errorf("leases: %v", p.leases)
	}
	good := cidOf("good")
	p.setWanted(nil, []string{odd, good.String(), "no CID"}, world.World{}, true)
	if kept := p.packsToKeep(); len(kept) != 1 || kept[0] != good {
		t.Errorf("kept: %v", kept)
	}
}

// The loop's fetches neither pin nor unpin, so a kill at any moment leaves nothing
// pinned, and a pin that a user sets meanwhile stays.
func TestFetchesLeavePinsAlone(t *testing.T) {
	for _, users := range []bool{false, true} {
		l := newLibrary()
		s := newFakeStore(l)
		now := time.Hour
		p := packsOf(s, &now)
		l.add("one", rootnode.RunConfig{})
		c := cidOf("one")
		must(t, p.fetchUnpinned(t.Context(), c, nil, func(store.Progress) {}))
		if len(s.pinned) != 0 {
			t.Errorf("pinned: %v", s.pinned)
		}
		s.pinned[c.String()] = users
		p.setWanted(nil, nil, world.World{}, true)
		p.collectGarbage(t.Context())
		if s.here[c.String()] != users {
			t.Errorf("pinned=%v, but the pack is in the store after GC: %v", users, s.here[c.String()])
		}
	}
}

// A transient failure is retried soon, and an invalid pack after hours. Meanwhile the claim shows
// the reason, and another node may take the slot.
func TestBadPacksWaitLong(t *testing.T) {
	for name, tc := range map[string]struct {
		err error
		bad bool
	}{
		"hash mismatch":                 {fmt.Errorf("fetch: %w", store.ErrCorrupt), true},
		"too large":                     {fmt.Errorf("fetch: %w", store.ErrTooLarge), true},
		"too large at every peer":       {errors.Join(store.ErrNoPeer, store.ErrTooLarge), true},
		"every peer sends corrupt data": {errors.Join(store.ErrNoPeer, store.ErrCorrupt), false},
		"no peer has the pack":          {store.ErrNoPeer, false},
		"disk full":                     {store.ErrNoSpace, false},
		"unknown":                       {errors.New("no route"), false},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLibrary()
			s := newFakeStore(l)
			now := time.Hour
			p := packsOf(s, &now)
			c := l.add("one", rootnode.RunConfig{})
			l.setFail(c, tc.err)
			p.setWanted([]string{c}, nil, world.World{}, true)
			try := func(want bool) {
				t.Helper()
				got, _ := p.nextFetch()
				if (got == c) != want {
					t.Fatalf("due: %q, want %v", got, want)
				}
				if want {
					p.attemptFetch(t.Context(), c)
				}
			}
			try(true)
			try(false)
			st := p.statusOf([]string{c})[c]
			if st.State != plan.Failed || st.Reason != tc.err.Error() || (st.Attempts >= 3) != tc.bad {
				t.Errorf("status: %+v", st)
			}
			now += retryMax
			try(!tc.bad)
			now += retryBad
			try(true)
			l.setFail(c, nil)
			now += retryBad
			try(true)
			if st := p.statusOf([]string{c})[c]; st.State != plan.Complete {
				t.Errorf("the final status is %+v, want complete", st)
			}
		})
	}
}

// The size of a fetch is recorded for the takeover budget, and forgotten with the pack.
func TestFetchesAreMeasured(t *testing.T) {
	l := newLibrary()
	l.add("one", rootnode.RunConfig{})
	c := cidOf("one").String()
	now := time.Hour
	p := packsOf(newFakeStore(l), &now)
	p.setWanted([]string{c}, []string{c}, world.World{}, true)
	if got := p.statusOf([]string{c})[c]; got != (plan.PackStatus{}) {
		t.Errorf("before: %+v", got)
	}
	if got, _ := p.nextFetch(); got != c {
		t.Fatalf("next is %q", got)
	}
	p.attemptFetch(t.Context(), c)
	if got := p.statusOf([]string{c})[c]; got != (plan.PackStatus{State: plan.Complete, Bytes: 70}) {
		t.Errorf("after: %+v", got)
	}
	p.setWanted(nil, nil, world.World{}, true)
	if len(p.bytes) != 0 {
		t.Errorf("kept: %v", p.bytes)
	}
}

func TestANewHolderEndsThePauseAfterFailedFetches(t *testing.T) {
	for failure, retries := range map[error]bool{store.ErrNoPeer: true, store.ErrCorrupt: false} {
		l, now := newLibrary(), time.Hour
		p, c := packsOf(newFakeStore(l), &now), l.add("one", rootnode.RunConfig{})
		l.setFail(c, failure)
		held := world.World{Nodes: []crdt.Node{{Key: stmt.Key{1}, Holds: []string{c}}}}
		for n, step := range []struct {
			world world.World
			due   bool
		}{{world.World{}, true}, {world.World{}, false}, {held, retries}, {world.World{}, false}, {held, false}} {
			p.setWanted([]string{c}, nil, step.world, true)
			got, _ := p.nextFetch()
			if (got == c) != step.due {
				t.Fatalf("%v, step %d: %q is due", failure, n, got)
			} else if step.due {
				p.attemptFetch(t.Context(), c)
			}
		}
	}
}
