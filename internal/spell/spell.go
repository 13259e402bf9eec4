// Package spell suggests a correction for a mistyped word.
//
// It returns the nearest candidate by Levenshtein distance, or the first of equally near
// ones. It returns nothing for a word that resembles no candidate. Swapping two neighbours counts
// as two edits. The package is pure and safe for concurrent use.
package spell

import (
	"github.com/agext/levenshtein"
	"strings"
)

// Nearest returns the candidate that word was probably meant to be, or "".
func Nearest(word string, candidates []string) string {
	best, at := "", len(word)/3+2
	for _, c := range candidates {
		if d := levenshtein.Distance(strings.ToLower(word), strings.ToLower(c), nil); d < at {
			best, at = c, d
		}
	}
	return best
}
