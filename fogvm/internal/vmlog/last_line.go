package vmlog

import (
	"strings"
)

// LastLine returns the last non-empty line of s that contains want.
func LastLine(s, want string) string {
	all := strings.Split(s, "\n")
	for i := len(all) - 1; i >= 0; i-- {
		if line := strings.TrimSpace(all[i]); line != "" && strings.Contains(line, want) {
			return line
		}
	}
	return ""
}
