// Package secretprompt reads a line from a terminal without showing it.
//
// Guarantee: Ctrl-C and SIGTERM end the question, and the terminal shows typed text again.
//
// Not guaranteed: that the terminal can be read after that. The caller should exit.
package secretprompt

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/term"
)

// Ask writes the question to out, and returns the answer. The error is context.Canceled after a signal.
func Ask(terminal *os.File, out io.Writer, question string) ([]byte, error) {
	interrupted, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	fd := int(terminal.Fd())
	before, err := term.GetState(fd)
	if err != nil {
		return nil, err
	}
	if _, err := fmt.Fprint(out, question); err != nil {
		return nil, err
	}
	type answer struct {
		line []byte
		err  error
	}
	answered := make(chan answer, 1)
	go func() {
		line, err := term.ReadPassword(fd)
		answered <- answer{line, err}
	}()
	var a answer
	select {
	case a = <-answered:
	case <-interrupted.Done():
		a.err = errors.Join(context.Canceled, term.Restore(fd, before))
	}
	_, err = fmt.Fprintln(out)
	return a.line, errors.Join(a.err, err)
}
