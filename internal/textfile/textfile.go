// Package textfile decodes hand-written text files: configuration, Formfiles, scenarios and lists.
//
// Guarantees: the result is the same for UTF-8 with or without a byte-order mark and for UTF-16
// with one, and for LF, CR LF or CR line endings. Plain text is returned unchanged. The package is
// pure, and safe for concurrent use.
//
// Legacy code pages are not supported, because a wrong guess would change the text. Check reports
// the first byte that is not UTF-8.
package textfile

import (
	"fmt"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
	"strings"
	"unicode/utf8"
)

// Error is the position of invalid text. Line and Col start at 1; Col counts code points.
type Error struct {
	Line, Col int
	Msg       string
}

func (e *Error) Error() string { return fmt.Sprintf("%d:%d: %s", e.Line, e.Col, e.Msg) }

const saveHint = "save the file as UTF-8 text"

// Read calls Decode and then Check.
func Read(b []byte) (string, error) {
	text := Decode(b)
	return text, Check(text)
}

// Decode returns the text as UTF-8 without a byte-order mark, with LF line endings. It keeps
// invalid bytes of a UTF-8 file, for Check to find.
func Decode(b []byte) string {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), b) // it replaces what it cannot decode
	return unixLines(string(text))
}

// unixLines converts line endings to LF, including the CR CR LF of a file converted twice.
func unixLines(s string) string {
	if !strings.Contains(s, "\r") {
		return s
	}
	return strings.NewReplacer("\r\r\n", "\n", "\r\n", "\n", "\r", "\n").Replace(s)
}

// Check returns an *Error for the first invalid UTF-8 byte, or control character except tab and LF.
func Check(text string) error {
	for i, r := range text {
		msg := ""
		if r == utf8.RuneError {
			if _, n := utf8.DecodeRuneInString(text[i:]); n == 1 {
				msg = fmt.Sprintf("not UTF-8: byte 0x%02x: %s", text[i], saveHint)
			}
		} else if r == 0 { // as in UTF-16 without a byte-order mark
			msg = "control character U+0000: " + saveHint
		} else if r < ' ' && r != '\t' && r != '\n' || r == 0x7f {
			msg = fmt.Sprintf("control character U+%04X", r)
		}
		if msg != "" {
			line, col := Position(text, i)
			return &Error{line, col, msg}
		}
	}
	return nil
}

// Position returns the line and column of the byte at off, or of the end if off is negative.
func Position(text string, off int) (line, col int) {
	if off < 0 || off > len(text) {
		off = len(text)
	}
	text = text[:off]
	return 1 + strings.Count(text, "\n"), 1 + utf8.RuneCountInString(text[strings.LastIndexByte(text, '\n')+1:])
}
