// Package lists has the functions on slices that package slices lacks. Map, Filter and Unique return nil
// for an empty result, and none of the functions changes its argument.
package lists

import (
	"slices"
	"strings"
)

// Map returns the result of f for each item.
func Map[T, U any](list []T, f func(T) U) (out []U) {
	for _, item := range list {
		out = append(out, f(item))
	}
	return out
}

// Join puts a separator between the texts of the items.
func Join[T any](list []T, separator string, text func(T) string) string {
	return strings.Join(Map(list, text), separator)
}

// Filter returns the items that keep accepts.
func Filter[T any](list []T, keep func(T) bool) (out []T) {
	for _, item := range list {
		if keep(item) {
			out = append(out, item)
		}
	}
	return out
}

// Unique returns the first of each set of equal items, in their order. It suits short lists.
func Unique[T comparable](list []T) (out []T) {
	for _, item := range list {
		if !slices.Contains(out, item) {
			out = append(out, item)
		}
	}
	return out
}

// Find returns the first item that matches, or else the zero value and false.
func Find[T any](list []T, matches func(T) bool) (found T, ok bool) {
	if at := slices.IndexFunc(list, matches); at >= 0 {
		return list[at], true
	}
	return found, false
}

// Count returns how many items match.
func Count[T any](list []T, matches func(T) bool) (n int) {
	for _, item := range list {
		if matches(item) {
			n++
		}
	}
	return n
}

// CountValues is Count for the values of a map.
func CountValues[K comparable, V any](m map[K]V, matches func(V) bool) (n int) {
	for _, value := range m { // any order: counting
		if matches(value) {
			n++
		}
	}
	return n
}

// Sum adds up the result of f for each item.
func Sum[T any, N int | int64 | uint64](list []T, f func(T) N) (sum N) {
	for _, item := range list {
		sum += f(item)
	}
	return sum
}

// CompareBools is cmp.Compare for truth values: false sorts before true.
func CompareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// OrEmpty returns a copy that is never nil, so that JSON shows [] instead of null.
func OrEmpty[T any](list []T) []T { return append([]T{}, list...) }
