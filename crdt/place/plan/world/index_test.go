package world_test

import (
	"maps"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/crdt/place/plan/internal/plantest"
	"github.com/formthefog/formation/crdt/place/plan/world"
)

// After any change, an updated index equals a new one. A changed instance gets a new list of
// claims, as in a View.
func TestUpdatedIndexEqualsNewIndex(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := plantest.SettledFleet(30, 12)
		before := w.WithIndex(world.World{})
		for range rapid.IntRange(1, 12).Draw(t, "changes") {
			changeWorld(t, &w)
			next, fresh := w.WithIndex(before), w.WithIndex(world.World{})
			for what, got := range world.IndexLists(next) {
				if want := world.IndexLists(fresh)[what]; !reflect.DeepEqual(got, want) {
					t.Fatalf("%s: the updated index has %v, a new index has %v", what, got, want)
				}
			}
			before = next
		}
	})
}

// Entries whose inputs are unchanged are not computed again.
func TestIndexReusesUnchangedEntries(t *testing.T) {
	w := plantest.SettledFleet(200, 50)
	before := w.WithIndex(world.World{})
	world.ClearEntry(before, 7)
	w.Claims = maps.Clone(w.Claims)
	id := w.Instances[3].ID
	w.Claims[id] = slices.Clone(w.Claims[id])
	next := w.WithIndex(before)
	if nodes, _ := world.EntryOf(next, 7, nil); nodes != nil {
		t.Error("the index entry of an unchanged instance was recomputed")
	}
	if nodes, isFresh := world.EntryOf(next, 3, w.Claims[id]); len(nodes) == 0 || !isFresh {
		t.Error("the index entry of a changed instance was not recomputed")
	}
}
