package formfile

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/formthefog/formation/internal/lists"
)

// Error is one mistake in a Formfile. Line and Col are 1-based and point at the offending word, or
// at the instruction if the whole line is wrong. The optional Hint shows what to write instead.
type Error struct {
	File string `json:"file"`
	Line int    `json:"line"`
	Col  int    `json:"col"`
	Msg  string `json:"message"`
	Hint string `json:"hint,omitempty"`
}

// Error returns "FILE:LINE:COL: message", without the hint.
func (e *Error) Error() string {
	return fmt.Sprintf("%s:%d:%d: %s", e.File, e.Line, e.Col, e.Msg)
}

// ErrorList contains the errors of one file, sorted by position. Parse returns it; use errors.As.
type ErrorList []*Error

// Error returns one line for each error, followed by a line for its hint.
func (l ErrorList) Error() string {
	return lists.Join(l, "\n", func(e *Error) string {
		if e.Hint == "" {
			return e.Error()
		}
		return e.Error() + "\nhint: " + e.Hint
	})
}

// Warning reports valid input that its author probably did not intend.
type Warning struct {
	File string `json:"file"`
	Line int    `json:"line"`
	Col  int    `json:"col"`
	Msg  string `json:"message"`
}

// String returns "FILE:LINE:COL: warning: message".
func (w *Warning) String() string {
	return fmt.Sprintf("%s:%d:%d: warning: %s", w.File, w.Line, w.Col, w.Msg)
}

func (l ErrorList) sortByPosition() {
	slices.SortStableFunc(l, func(a, b *Error) int { return cmp.Or(a.Line-b.Line, a.Col-b.Col) })
}
