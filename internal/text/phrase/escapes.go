package phrase

import "regexp"

var terminalSequence = regexp.MustCompile(`\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b\n]*(\x07|\x1b\\)|\x1b[()][0-~]`)

// WithoutEscapes removes the terminal sequences that colour text, move the cursor, or set a title, a link or a character set.
func WithoutEscapes(text string) string { return terminalSequence.ReplaceAllString(text, "") }
