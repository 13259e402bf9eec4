// Package fairshare divides a budget by max-min fairness: a party that wants less than an equal share
// gets all of it, and the others share the rest equally.
package fairshare

import "slices"

// Level returns the most that any party may take. It is never below an equal share, rounded down. If
// the wants fit, the largest one may grow by what is left.
func Level(budget uint64, wants []uint64) uint64 {
	sorted := slices.Sorted(slices.Values(wants))
	for i, want := range sorted {
		if share := budget / uint64(len(sorted)-i); want > share || i == len(sorted)-1 {
			return share
		}
		budget -= want
	}
	return budget
}
