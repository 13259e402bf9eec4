package fairshare

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestLevelIsTheHighestThatFits(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		budget := rapid.Uint64Range(0, 1000).Draw(t, "budget")
		wants := rapid.SliceOfN(rapid.Uint64Range(0, 700), 1, 8).Draw(t, "wants")
		level := Level(budget, wants)
		if equal := budget / uint64(len(wants)); level < equal {
			t.Fatalf("the level %d is below an equal share of %d", level, equal)
		}
		wants[slices.Index(wants, slices.Max(wants))] = budget + 1 // takes whatever it may
		taken := func(level uint64) (sum uint64) {
			for _, want := range wants {
				sum += min(want, level)
			}
			return sum
		}
		if taken(level) > budget || taken(level+1) <= budget {
			t.Fatalf("the parties take %d at the level %d, and %d at the next", taken(level), level, taken(level+1))
		}
	})
}
