// Package rootshell runs scripts as root on a server, through the user's own ssh.
//
// Guarantees:
//   - There is one login and one sudo, whatever the login shell is or prints. ssh checks host keys and reads
//     its configuration as always.
//   - Scripts, their variables and sudo's password travel on standard input, and are in no command line.
//   - A script that arrives in part does not run, and a script's input is never run.
//
// Not guaranteed: that a script stops when the connection drops. A Shell is not safe for concurrent use.
package rootshell

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/shellword"
)

// KindSSH is the kind of the events with ssh's own messages.
const KindSSH progress.Kind = "ssh"

// Limits of a script's output, in bytes.
const (
	maxLine   = 4 << 20
	maxOutput = 16 << 20
)

// Config says how to log in.
type Config struct {
	Target Target
	// MayAsk lets ssh ask on the terminal, such as whether a host key is right.
	MayAsk bool
	// Password returns sudo's password. attempt counts from 1, and grows if sudo refuses the password.
	Password func(attempt int) (string, error)
}

// Shell is a root shell on a server. The caller must close it.
type Shell struct {
	Target Target
	// Address is the server's own address of the connection. It may be empty.
	Address string

	ssh    *exec.Cmd
	in     io.WriteCloser
	out    *bufio.Scanner
	errors lastLine // of ssh; read it only after ssh has ended
	mark   string   // starts the lines that end a script's output
	closed bool
}

// Open logs in, and becomes root.
func Open(ctx context.Context, cfg Config) (_ *Shell, err error) {
	args := append(cfg.Target.options(), "-T", "-a", "-x", "-o", "RemoteCommand=none", "-o", "ClearAllForwardings=yes",
		"-o", "PermitLocalCommand=no", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=15", "-o", "ServerAliveCountMax=4")
	if !cfg.MayAsk {
		args = append(args, "-o", "BatchMode=yes")
	}
	// Every login shell understands a command of one word.
	s := &Shell{Target: cfg.Target, ssh: exec.Command("ssh", append(args, "--", cfg.Target.Host, "/bin/sh")...), mark: "form-" + rand.Text()}
	s.ssh.Stderr, s.ssh.WaitDelay = io.MultiWriter(&s.errors, progress.Output(ctx, KindSSH)), time.Second
	if s.in, err = s.ssh.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := s.ssh.StdoutPipe()
	if err != nil {
		return nil, err
	}
	s.out = bufio.NewScanner(out)
	s.out.Buffer(nil, maxLine)
	if err := s.ssh.Start(); errors.Is(err, exec.ErrNotFound) {
		return nil, usererr.Errorf(api.ExitFailed, "this machine has no ssh").Hint("install OpenSSH's client; on Debian and Ubuntu: apt install openssh-client")
	} else if err != nil {
		return nil, err
	}
	if err := s.becomeRoot(ctx, cfg.Password); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Close ends the connection.
func (s *Shell) Close() {
	if s.closed {
		return
	}
	s.closed = true
	_ = s.in.Close() // the shell then ends, and ssh with it
	defer time.AfterFunc(2*time.Second, s.kill).Stop()
	_ = s.ssh.Wait() // every script has had its own status
}

func (s *Shell) kill() { _ = s.ssh.Process.Kill() } // it may have ended

// Step is a script for sh, which runs with set -eu.
type Step struct {
	Name   string // one word
	Script string
	Vars   map[string]string
	// Input is the script's standard input, and has exactly Size bytes. It may be nil.
	Input io.Reader
	Size  int64
	// OnLine sees each line of the output at once. It may be nil.
	OnLine func(string)
}

// FailedError means that a script has ended with a status other than 0.
type FailedError struct {
	Step   string
	Output string // its last lines, indented and without control characters
}

func (e *FailedError) Error() string { return "the step " + e.Step + " failed" + e.Output }

// ErrLost is the cause of an error if the connection has ended.
var ErrLost = errors.New("the connection has ended")

// Run returns what a script writes to its standard output and error.
func (s *Shell) Run(ctx context.Context, step Step) (string, error) {
	defer context.AfterFunc(ctx, s.kill)()
	out, status, err := s.exchange(step)
	switch {
	case ctx.Err() != nil:
		return "", ctx.Err()
	case errors.Is(err, ErrLost):
		s.Close()
		return "", usererr.Errorf(api.ExitUnreachable, "ssh to %s: %w%s", s.Target, err, Excerpt(s.errors.text)).
			Hint("repeat the command; it goes on where it stopped")
	case err != nil:
		s.Close() // the shell may still wait for input
		return "", err
	case status != "0":
		return out, &FailedError{step.Name, Excerpt(out)}
	}
	return out, nil
}

func (s *Shell) exchange(step Step) (out, status string, err error) {
	body := "(set -eu\n"
	for _, name := range slices.Sorted(maps.Keys(step.Vars)) {
		body += name + "=" + shellword.Quote(step.Vars[name]) + "\n"
	}
	body += step.Script + "\n)"
	if step.Input == nil {
		body += " </dev/null"
	} else {
		// The shell must never see a byte of the input, so the rest is read if the script fails.
		body = fmt.Sprintf("echo %s input; { head -c %d || kill $$; } | { %s; status=$?; cat >/dev/null; exit $status; }", s.mark, step.Size, body)
	}
	if err := s.send(fmt.Sprintf("# step %s\n{ %s; } 2>&1; printf '\\n%s %%s\\n' $?\n", step.Name, body, s.mark)); err != nil {
		return "", "", err
	}
	if step.Input != nil {
		// Wait, because sh reads its script in blocks.
		if _, _, err := s.receive(nil); err != nil {
			return "", "", err
		}
		if _, err := io.CopyN(lossyWriter{s.in}, step.Input, step.Size); err != nil {
			return "", "", err
		}
	}
	return s.receive(step.OnLine)
}

type lossyWriter struct{ io.Writer }

func (w lossyWriter) Write(b []byte) (int, error) {
	n, err := w.Writer.Write(b)
	if err != nil {
		return n, ErrLost
	}
	return n, nil
}

func (s *Shell) send(text string) error {
	_, err := io.WriteString(lossyWriter{s.in}, text)
	return err
}

// receive returns the output up to the next mark, and the word after the mark.
func (s *Shell) receive(onLine func(string)) (out, word string, err error) {
	var b strings.Builder
	for s.out.Scan() {
		line := s.out.Text()
		if _, word, found := strings.Cut(line, s.mark+" "); found {
			return strings.TrimSuffix(b.String(), "\n"), word, nil
		}
		if b.Len() > maxOutput {
			return "", "", fmt.Errorf("%s has sent more than %d bytes for one step", s.Target, maxOutput)
		}
		b.WriteString(line + "\n")
		if onLine != nil {
			onLine(clip.Printable(line))
		}
	}
	if errors.Is(s.out.Err(), bufio.ErrTooLong) {
		return "", "", fmt.Errorf("%s has sent a line of more than %d bytes", s.Target, maxLine)
	}
	return b.String(), "", ErrLost
}

// Excerpt returns the last lines of a server's output, to follow a sentence. It is empty if there are none.
func Excerpt(output string) string {
	var lines []string
	for line := range strings.Lines(output) {
		if line = strings.TrimSpace(clip.Printable(line)); line != "" {
			lines = append(lines, fmt.Sprintf("\n  %.400s", line))
		}
	}
	if len(lines) == 0 {
		return ""
	}
	return ":" + strings.Join(lines[max(0, len(lines)-12):], "")
}

// lastLine keeps the end of what is written to it.
type lastLine struct{ text string }

func (l *lastLine) Write(b []byte) (int, error) {
	if trimmed := bytes.TrimSpace(b); len(trimmed) > 0 {
		l.text = string(trimmed[bytes.LastIndexByte(trimmed, '\n')+1:])
	}
	return len(b), nil
}
