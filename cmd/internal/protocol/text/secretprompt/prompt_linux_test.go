package secretprompt

import (
	"context"
	"errors"
	"io"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/creack/pty"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestTheTerminalShowsTextAgainAfterEveryAnswer(t *testing.T) {
	for _, c := range []struct {
		name   string
		answer func(user *os.File) error
		want   string
		err    error
	}{
		{"a line", func(user *os.File) error { _, err := user.WriteString("sesame\n"); return err }, "sesame", nil},
		{"Ctrl-C", func(*os.File) error { return syscall.Kill(os.Getpid(), syscall.SIGINT) }, "", context.Canceled},
	} {
		t.Run(c.name, func(t *testing.T) {
			user, terminal, err := pty.Open()
			if err != nil {
				t.Fatal(err)
			}
			defer terminal.Close()
			defer user.Close()
			echoes := func() bool {
				state, err := unix.IoctlGetTermios(int(terminal.Fd()), unix.TCGETS)
				return err == nil && state.Lflag&unix.ECHO != 0
			}
			var line []byte
			ended := make(chan error)
			go func() {
				var err error
				line, err = Ask(terminal, io.Discard, "password: ")
				ended <- err
			}()
			testwait.Until(t, time.Minute, "the terminal hides what is typed", func() bool { return !echoes() })
			if err := c.answer(user); err != nil {
				t.Fatal(err)
			}
			if err := <-ended; string(line) != c.want || !errors.Is(err, c.err) || !echoes() {
				t.Errorf("the answer is %q, the error %v, and the terminal echoes: %v", line, err, echoes())
			}
		})
	}
}
