package world

import (
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// The tests that use package plantest cannot be inside this package, because plantest imports it.

const InterestDepth = interestDepth

var EligibleFilter = World.eligibleFilter

// IndexLists returns the lists that a node reads in the index of w, by their meaning.
func IndexLists(w World) map[string]any {
	return map[string]any{
		"claims, ranks and packs": w.index.relevant, "interest": w.index.watched, "global inputs": w.index.global,
		"who drains": w.index.anyDraining, "strays": w.index.strays,
	}
}

// ClearEntry gives the index entry of instance i a value that no computation gives.
func ClearEntry(w World, i int) { w.index.entries[i].relevantTo = nil }

// EntryOf returns the nodes that must examine instance i, and whether they were computed from claims.
func EntryOf(w World, i int, claims []crdt.Claim) (relevantTo []stmt.Key, isFromClaims bool) {
	return w.index.entries[i].relevantTo, isSameSlice(w.index.entries[i].claims, claims)
}

// SharedDigest returns the digest that all nodes share, and the number of full nodes in it.
func SharedDigest(w World) (digest Digest, fullNodes int) {
	return w.index.digests.world, len(w.index.full)
}
