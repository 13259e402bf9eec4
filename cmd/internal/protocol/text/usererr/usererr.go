// Package usererr has the error that a user reads: a text, hints and an exit code. It prints nothing.
package usererr

import (
	"fmt"

	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
)

// Error is an error for the user to read.
type Error struct {
	Code  int           // exit code, one of api.Exit*
	Text  string        // one sentence without a final stop; may have several lines
	Hints []advice.Text // commands or changes that help, most likely first
	Err   error         // the cause, may be nil; not printed
}

func (e *Error) Error() string { return e.Text }

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// Errorf returns an Error with an exit code. A %w verb sets the cause.
func Errorf(code int, format string, args ...any) *Error {
	err := fmt.Errorf(format, args...)
	e := &Error{Code: code, Text: err.Error()}
	if u, ok := err.(interface{ Unwrap() error }); ok {
		e.Err = u.Unwrap()
	}
	return e
}

// Hint adds a hint and returns e. The format marks commands as for advice.Textf.
func (e *Error) Hint(format string, args ...any) *Error {
	e.Hints = append(e.Hints, advice.Textf(format, args...))
	return e
}

// ExitStatus ends the program with a status and prints nothing. It passes on the status of a
// program that has printed its own errors, such as ssh or a command in a guest.
type ExitStatus int

func (s ExitStatus) Error() string { return fmt.Sprintf("exit status %d", int(s)) }
