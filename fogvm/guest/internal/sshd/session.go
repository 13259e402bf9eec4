package sshd

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strings"
	"sync"

	"golang.org/x/crypto/ssh"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// Program is the program that a client asks for.
type Program struct {
	Command string // for the user's shell; empty: the shell itself
	SFTP    bool   // ServeSFTP instead of a shell
	Env     []string
	TTY     bool
	Size    guestwire.WindowSize
}

var signalNumbers = map[string]byte{"HUP": 1, "INT": 2, "QUIT": 3, "KILL": 9, "USR1": 10, "USR2": 12, "TERM": 15}

// session is the state of one session channel (RFC 4254, section 6).
type session struct {
	program Program
	started bool
	resize  chan guestwire.WindowSize
	signals chan byte
}

func serveSession(ctx context.Context, c ssh.NewChannel, m Machine) {
	channel, requests, err := c.Accept()
	if err != nil {
		return // the client is gone
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &session{resize: make(chan guestwire.WindowSize, 1), signals: make(chan byte, 8)}
	for r := range requests {
		if s.started {
			reply(r, s.passEvent(r), nil)
			continue
		}
		reply(r, s.prepareProgram(r), nil)
		if s.started {
			running.Go(func() { s.runProgram(ctx, channel, m) })
		}
	}
}

// prepareProgram handles a request before the program's start, and reports whether it is granted.
// The client's variables are refused: they name a locale that few images have.
func (s *session) prepareProgram(r *ssh.Request) bool {
	var word struct{ Text string }
	switch r.Type {
	case "pty-req":
		var pty struct {
			Term                      string
			Cols, Rows, Width, Height uint32
			Modes                     string
		}
		if ssh.Unmarshal(r.Payload, &pty) != nil || strings.ContainsRune(pty.Term, 0) {
			return false
		}
		s.program = Program{TTY: true, Size: newSize(pty.Rows, pty.Cols), Env: []string{"TERM=" + cmp.Or(pty.Term, "dumb")}}
		return true
	case "shell":
		s.started = true
	case "exec":
		if ssh.Unmarshal(r.Payload, &word) == nil {
			s.program.Command, s.started = cmp.Or(word.Text, ":"), true
		}
	case "subsystem":
		if ssh.Unmarshal(r.Payload, &word) == nil && word.Text == "sftp" {
			s.program, s.started = Program{SFTP: true}, true
		}
	}
	return s.started
}

// passEvent handles a request for the running program without waiting for it.
func (s *session) passEvent(r *ssh.Request) bool {
	switch r.Type {
	case "window-change":
		var w struct{ Cols, Rows, Width, Height uint32 }
		if ssh.Unmarshal(r.Payload, &w) != nil {
			return false
		}
		select {
		case <-s.resize: // only the latest size counts
		default:
		}
		s.resize <- newSize(w.Rows, w.Cols)
		return true
	case "signal":
		var signal struct{ Name string }
		if ssh.Unmarshal(r.Payload, &signal) != nil || signalNumbers[signal.Name] == 0 || len(s.signals) == cap(s.signals) {
			return false
		}
		s.signals <- signalNumbers[signal.Name]
		return true
	}
	return false
}

// newSize replaces the 0×0 of a client without a terminal by the usual size.
func newSize(rows, cols uint32) guestwire.WindowSize {
	return guestwire.WindowSize{Rows: uint16(min(cmp.Or(rows, 24), math.MaxUint16)), Cols: uint16(min(cmp.Or(cols, 80), math.MaxUint16))}
}

func (s *session) runProgram(ctx context.Context, channel ssh.Channel, m Machine) {
	defer channel.Close()
	code, err := m.Run(ctx, s.program, guestwire.ExecIO{Stdin: channel, Stdout: channel, Stderr: channel.Stderr(), Resize: s.resize, Signals: s.signals})
	if err != nil {
		code = 127
		fmt.Fprintf(channel.Stderr(), "%v\r\n", err)
	}
	// Both fail only if the client is gone.
	_, _ = channel.SendRequest("exit-status", false, ssh.Marshal(struct{ Code uint32 }{uint32(code)}))
	_ = channel.CloseWrite()
}
