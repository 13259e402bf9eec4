package sim

import (
	"context"
	"slices"

	"github.com/formthefog/formation/sim/des"
	"github.com/formthefog/formation/sim/scenario"
)

// Shrink looks for a subset of a plan's steps that still breaks the invariant of. It uses delta
// debugging (Zeller, Hildebrandt: Simplifying and Isolating Failure-Inducing Input, 2002): it
// leaves out halves, then quarters and so on. It runs the plan at most limit times, and stops when
// ctx ends. It returns the smallest run found, or nil if the plan does not break the invariant.
func Shrink(ctx context.Context, p *scenario.Plan, mutant des.Mutant, of des.Invariant, limit int) *Result {
	var best *Result
	breaks := func(keep []int) bool {
		if limit <= 0 || ctx.Err() != nil {
			return false
		}
		limit--
		r := runUntil(ctx, p.Only(keep), mutant, of)
		if r.Cut || !r.Broke(of) {
			return false
		}
		r.Only = keep
		best = r
		return true
	}
	keep := make([]int, len(p.Steps))
	for i, s := range p.Steps {
		keep[i] = s.N
	}
	if !breaks(keep) {
		return nil
	}
	for parts := 2; len(keep) > 0 && limit > 0 && ctx.Err() == nil; {
		next, ok := dropOnePart(keep, parts, breaks)
		switch {
		case ok:
			keep, parts = next, max(2, parts-1)
		case parts >= len(keep):
			return best
		default:
			parts = min(len(keep), 2*parts)
		}
	}
	return best
}

// dropOnePart splits keep into parts, and returns it without the first part that is not needed. It
// tries the last part first, because steps after the failure cannot have caused it.
func dropOnePart(keep []int, parts int, breaks func([]int) bool) ([]int, bool) {
	for i := parts - 1; i >= 0; i-- {
		lo, hi := i*len(keep)/parts, (i+1)*len(keep)/parts
		if lo == hi {
			continue
		}
		if rest := slices.Delete(slices.Clone(keep), lo, hi); breaks(rest) {
			return rest, true
		}
	}
	return nil, false
}
