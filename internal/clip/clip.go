// Package clip shortens a text that people read, and makes it printable.
//
// Guarantees: a result has at most the given number of bytes, and a text that fits is unchanged. An ellipsis
// marks the cut, which splits no character. The cut splits a word only if no space is near, as in a long URL.
package clip

import (
	"strings"
	"unicode"
)

const (
	mark = "…"
	// maxWord is the most bytes that are given up to cut at a space.
	maxWord = 32
)

// KeepStart returns the start of s, in at most n bytes.
func KeepStart(s string, n int) string {
	if len(s) <= n {
		return s
	} else if n < len(mark) {
		return ""
	}
	end := n - len(mark)
	if space := strings.LastIndexByte(s[:end+1], ' '); space > 0 && end-space <= maxWord {
		end = space
	}
	return strings.ToValidUTF8(s[:end], "") + mark
}

// KeepEnd returns the end of s, in at most n bytes.
func KeepEnd(s string, n int) string {
	if len(s) <= n {
		return s
	} else if n < len(mark) {
		return ""
	}
	start := len(s) - n + len(mark)
	if skip := strings.IndexByte(s[start-1:len(s)-1], ' '); skip >= 0 && skip <= maxWord {
		start += skip
	}
	return mark + strings.ToValidUTF8(s[start:], "")
}

// Printable replaces line ends, and every character that could control a terminal, by a space.
func Printable(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, s)
}
