package crdt

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// An incrementally built index equals one built from scratch, after any history.
func TestIncrementalIndexMatchesFullBuild(t *testing.T) {
	var kept, dropped int
	rapid.Check(t, func(t *rapid.T) {
		w := history(t, true)
		s := w.state()
		check := func() {
			old := s.idx
			got, want := s.currentIndex(), s.buildIndex(nil)
			if fmt.Sprintf("%+v", got.items) != fmt.Sprintf("%+v", want.items) || fmt.Sprint(got.byID) != fmt.Sprint(want.byID) {
				t.Fatalf("the incremental index is %+v, the full rebuild is %+v", got.items, want.items)
			}
			if got.totalDigest() != want.totalDigest() {
				t.Fatal("the digests of the incremental index and the full rebuild differ")
			}
			if size, want := (Local{s}).StoredBytes(8), int64(len(slices.Concat(got.rawStatements()...))+8*len(got.rawStatements())); size != want {
				t.Fatalf("log size %d, want %d", size, want)
			}
			if old == nil {
				return
			}
			for id := range old.byID {
				if _, still := got.byID[id]; still {
					kept++
				} else {
					dropped++
				}
			}
		}
		for _, raw := range shuffled(t, w.raws) {
			_, _ = s.Apply(raw, time.Time{})
			switch rapid.IntRange(0, 9).Draw(t, "then") {
			case 0:
				s.Forget(pub(rapid.SampledFrom([]string{"n1", "n2"}).Draw(t, "forgotten")))
			case 1:
				s.Remember(pub(rapid.SampledFrom([]string{"n1", "n2"}).Draw(t, "remembered")))
			case 2, 3, 4:
				check()
			}
		}
		check()
	})
	if kept == 0 || dropped == 0 {
		t.Errorf("%d items were kept and %d dropped: the test needs both to happen", kept, dropped)
	}
}

// BenchmarkIndex updates the index after one change among 10,000 instances.
func BenchmarkIndex(b *testing.B) {
	s := indexedState(b)
	for range b.N {
		s.changes++
		s.currentIndex()
	}
}

func BenchmarkIndexFromNothing(b *testing.B) {
	s := indexedState(b)
	for range b.N {
		s.buildIndex(nil)
	}
}

func indexedState(b *testing.B) *State {
	w, raws := manyInstances(b, 10_000)
	s := w.state()
	applyAll(s, append(w.raws, raws...))
	s.currentIndex()
	b.ResetTimer()
	return s
}
