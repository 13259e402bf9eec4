package main

import (
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode"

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

func shortCID(c string) string {
	if len(c) <= 16 {
		return c
	}
	return c[:8] + "…" + c[len(c)-6:]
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

func countText(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// ageText returns the time since t, in its largest unit.
func ageText(t time.Time) string {
	switch d := max(time.Since(t), 0); {
	case d < time.Minute:
		return fmt.Sprintf("%d s", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%d min", int(d.Minutes()))
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h", int(d.Hours()))
	default:
		return fmt.Sprintf("%d days", int(d.Hours()/24))
	}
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

// shellWord quotes a path for a shell, if necessary.
func shellWord(path string) string {
	plain := func(r rune) bool {
		return r == '/' || r == '.' || r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r)
	}
	if path != "" && !strings.ContainsFunc(path, func(r rune) bool { return !plain(r) }) {
		return path
	}
	return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
}

var plainWord = regexp.MustCompile(`^[A-Za-z0-9_@%+=:,./-]+$`)

// commandLine joins words with shell quoting.
func commandLine(words ...string) string {
	for i, w := range words {
		if !plainWord.MatchString(w) {
			words[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
		}
	}
	return strings.Join(words, " ")
}
