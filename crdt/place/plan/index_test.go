package plan

import (
	"maps"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// After any change, an updated index equals a new one. A changed instance gets a new list of
// claims, as in a View.
func TestUpdatedIndexEqualsNewIndex(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := settledFleet(30, 12)
		before := w.WithIndex(World{})
		for range rapid.IntRange(1, 12).Draw(t, "changes") {
			changeWorld(t, &w)
			next, fresh := w.WithIndex(before), w.WithIndex(World{})
			for _, c := range []struct {
				what      string
				got, want any
			}{
				{"claims, ranks and packs", next.index.relevant, fresh.index.relevant}, {"interest", next.index.watched, fresh.index.watched},
				{"global inputs", next.index.global, fresh.index.global}, {"who drains", next.index.anyDraining, fresh.index.anyDraining},
				{"strays", next.index.strays, fresh.index.strays},
			} {
				if !reflect.DeepEqual(c.got, c.want) {
					t.Fatalf("%s: the updated index has %v, a new index has %v", c.what, c.got, c.want)
				}
			}
			before = next
		}
	})
}

// Entries whose inputs are unchanged are not computed again.
func TestIndexReusesUnchangedEntries(t *testing.T) {
	w := settledFleet(200, 50)
	before := w.WithIndex(World{})
	before.index.entries[7].relevantTo = nil // a value that no computation gives
	w.Claims = maps.Clone(w.Claims)
	id := w.Instances[3].ID
	w.Claims[id] = slices.Clone(w.Claims[id])
	next := w.WithIndex(before)
	if next.index.entries[7].relevantTo != nil {
		t.Error("the index entry of an unchanged instance was recomputed")
	}
	if len(next.index.entries[3].relevantTo) == 0 || !isSameSlice(next.index.entries[3].claims, w.Claims[id]) {
		t.Error("the index entry of a changed instance was not recomputed")
	}
}
