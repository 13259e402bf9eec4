// Package wording has the pieces of text that the world, the planner and the explanations share. Claims quote its
// results, so a change reaches signed statements.
package wording

import (
	"fmt"
	"strings"
)

// WithSeparator returns text after separator, or nothing if text is empty.
func WithSeparator(separator, text string) string {
	if text == "" {
		return ""
	}
	return separator + text
}

// FormatGiB formats bytes as GiB, with at most one decimal.
func FormatGiB(n uint64) string {
	return strings.TrimSuffix(fmt.Sprintf("%.1f", float64(n)/(1<<30)), ".0") + " GiB"
}
