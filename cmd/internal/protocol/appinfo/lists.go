package appinfo

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/formthefog/formation/crdt/stmt"
)

// ListPaths joins the first paths of a guest for a message.
func ListPaths(paths []string) string {
	const most = 20
	var shown []string
	for _, p := range paths[:min(len(paths), most)] {
		if strings.ContainsFunc(p, unicode.IsControl) {
			p = strconv.Quote(p)
		}
		shown = append(shown, p)
	}
	if len(paths) > most {
		shown = append(shown, fmt.Sprintf("and %d more", len(paths)-most))
	}
	return strings.Join(shown, ", ")
}

// WithoutKeys returns a copy of keys without those in drop.
func WithoutKeys(keys, drop []stmt.Key) []stmt.Key {
	return slices.DeleteFunc(slices.Clone(keys), func(k stmt.Key) bool { return slices.Contains(drop, k) })
}

// SortedKeys returns the keys of all lists, in order and each once.
func SortedKeys(lists ...[]stmt.Key) []stmt.Key {
	return slices.Compact(slices.SortedFunc(slices.Values(slices.Concat(lists...)), stmt.Key.Compare))
}

// MissingFrom returns the paths in some that are not in others.
func MissingFrom(some, others []string) []string {
	return slices.DeleteFunc(slices.Clone(some), func(p string) bool { return slices.Contains(others, p) })
}

// CompareTimes compares two times; nil is the earliest.
func CompareTimes(x, y *time.Time) int {
	var a, b time.Time
	if x != nil {
		a = *x
	}
	if y != nil {
		b = *y
	}
	return a.Compare(b)
}
