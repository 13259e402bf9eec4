package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// readinessText returns "ready/desired", and marks a stopped instance.
func readinessText(i api.Instance) string {
	ready := map[int]bool{}
	for _, r := range i.Replicas {
		if r.Ready {
			ready[r.Slot] = true
		}
	}
	wanted := i.Desired.Replicas
	if i.Spec.Partition == crdt.PartitionFence {
		wanted = min(wanted, 1) // the others are standbys
	}
	s := fmt.Sprintf("%d/%d", len(ready), wanted)
	if i.Desired.Phase == "stopped" {
		s += " stopped"
	}
	return s
}

func stringOrEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func formatTime(t *time.Time) string {
	if t == nil || t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// statusText is the exact output of `form manage get status`. Scripts depend on it.
func statusText(i api.Instance) string {
	if i.Status == api.StatusFailure {
		return fmt.Sprintf("FAILURE { reason: %s }", i.Reason)
	}
	return i.Status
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
