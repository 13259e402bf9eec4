// Package phrase formats counts, sizes, ages and command lines, so that all messages show them alike.
package phrase

import (
	"fmt"
	"github.com/formthefog/formation/internal/shellword"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"
)

// ShortCID abbreviates a CID.
func ShortCID(c string) string {
	if len(c) <= 16 {
		return c
	}
	return c[:8] + "…" + c[len(c)-6:]
}

// Count returns "1 node" or "2 nodes".
func Count(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// Age returns the time since t, in its largest unit.
func Age(t time.Time) string {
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

// ShellWord quotes a path for a shell, if necessary.
func ShellWord(path string) string {
	plain := func(r rune) bool {
		return r == '/' || r == '.' || r == '-' || r == '_' || unicode.IsLetter(r) || unicode.IsDigit(r)
	}
	if path != "" && !strings.ContainsFunc(path, func(r rune) bool { return !plain(r) }) {
		return path
	}
	return shellword.Quote(path)
}

var plainWord = regexp.MustCompile(`^[A-Za-z0-9_@%+=:,./-]+$`)

// CommandLine joins words with shell quoting.
func CommandLine(words ...string) string {
	words = slices.Clone(words)
	for i, w := range words {
		if !plainWord.MatchString(w) {
			words[i] = shellword.Quote(w)
		}
	}
	return strings.Join(words, " ")
}

// Bytes formats a size in binary units, such as "1.5 MiB".
func Bytes(n uint64) string {
	const units = "KMGTPE"
	if n < 1024 {
		return fmt.Sprintf("%d B", n)
	}
	v, i := float64(n)/1024, 0
	for v >= 1024 && i < len(units)-1 {
		v, i = v/1024, i+1
	}
	return strings.TrimSuffix(fmt.Sprintf("%.1f", v), ".0") + " " + units[i:i+1] + "iB"
}

// Time formats a time in UTC, or returns "" if there is none.
func Time(t *time.Time) string {
	if t == nil || t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}
