package main

import (
	"strings"

	"github.com/formthefog/formation/crdt/stmt"
)

func stringOrEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

// orEmpty turns nil into an empty slice, which JSON encodes as [] instead of null.
func orEmpty[T any](s []T) []T {
	if s == nil {
		return []T{}
	}
	return s
}

func keysText(keys []stmt.Key) string {
	var out []string
	for _, k := range keys {
		out = append(out, k.String())
	}
	return strings.Join(out, " ")
}

// ifGiven returns a flag's value, or nil if the flag was not given.
func ifGiven[T any](given bool, value T) *T {
	if !given {
		return nil
	}
	return &value
}
