package live

import (
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// Each index comes once, and different keys give different orders.
func TestPermutationYieldsEachIndexOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 3000).Draw(t, "n")
		rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 1))
		order := func() (out []int) {
			turn := newPermutation(n, rng.Uint64)
			for i, ok := turn.nextIndex(); ok; i, ok = turn.nextIndex() {
				out = append(out, i)
			}
			return out
		}
		a, b := order(), order()
		if n > 20 && slices.Equal(a, b) {
			t.Fatal("two permutations with different keys gave the same order")
		}
		slices.Sort(a)
		for i := range n {
			if len(a) != n || a[i] != i {
				t.Fatalf("a permutation of %d yielded %v, want each index once", n, a)
			}
		}
	})
}
