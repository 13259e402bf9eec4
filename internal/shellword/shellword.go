// Package shellword writes words so that a POSIX shell reads them unchanged.
package shellword

import (
	"strings"
)

// Quote always adds quotes.
func Quote(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }
