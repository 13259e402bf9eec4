package main

import (
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

func stringOrEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func keysText(keys []stmt.Key) string { return lists.Join(keys, " ", stmt.Key.String) }

// ifGiven returns a flag's value, or nil if the flag was not given.
func ifGiven[T any](given bool, value T) *T {
	if !given {
		return nil
	}
	return &value
}
