package applog

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/clip"
)

// errorKeywords identify the lines of output that describe a failure, the clearest first.
var errorKeywords = [][]string{
	{"error", "fatal", "panic", "refused", "not permitted", "denied", "exception", "emerg"},
	{"cannot", "can't", "unable", "failed", "no such", "not found", "in use"},
}

// Summarize returns one line of at most room bytes. That is the whole output if it fits, or
// else the part from the first line with an error keyword, or else the end.
func Summarize(output string, room int) string {
	lines := VisibleLines(output)
	if all := strings.Join(lines, " | "); len(all) <= room {
		return all
	}
	for _, words := range errorKeywords {
		for i, l := range lines {
			if l == strings.TrimLeft(l, " \t") && containsAny(strings.ToLower(l), words) {
				return clip.KeepStart(strings.Join(lines[i:], " | "), room)
			}
		}
	}
	for len(lines) > 1 && len(strings.Join(lines, " | ")) > room {
		lines = lines[1:]
	}
	return clip.KeepEnd(lines[0], room) + strings.Join(append([]string{""}, lines[1:]...), " | ")
}

func containsAny(s string, words []string) bool {
	return slices.ContainsFunc(words, func(w string) bool { return strings.Contains(s, w) })
}

// VisibleLines splits output, and drops overwritten text, colours, progress meters and blank lines.
func VisibleLines(output string) []string {
	var lines []string
	for l := range strings.SplitSeq(output, "\n") {
		l = strings.TrimRight(withoutColours(l), " \t\r")
		l = l[strings.LastIndexByte(l, '\r')+1:]
		meter := strings.Contains(l, "--:--:--") || strings.Contains(l, "% Total ") || strings.Contains(l, "Dload  Upload")
		if l != "" && !meter {
			lines = append(lines, l)
		}
	}
	return lines
}

// withoutColours removes the control sequences of terminals (ECMA-48 CSI).
func withoutColours(s string) string {
	for {
		i := strings.Index(s, "\x1b[")
		if i < 0 {
			return s
		}
		end := i + 2
		for end < len(s) && (s[end] < '@' || s[end] > '~') {
			end++
		}
		s = s[:i] + s[min(end+1, len(s)):]
	}
}
