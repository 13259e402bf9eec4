package main

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestPeekingLeavesTheInput(t *testing.T) {
	const text = "one\ntwo\n"
	path := filepath.Join(t.TempDir(), "list")
	must(t, os.WriteFile(path, []byte(text), 0o600))
	file, err := os.Open(path)
	must(t, err)
	pipe, toPipe, err := os.Pipe()
	must(t, err)
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	for _, w := range []*os.File{toPipe, os.NewFile(uintptr(pair[1]), "peer")} {
		_, err := w.WriteString(text)
		must(t, err)
		must(t, w.Close())
	}
	for _, f := range []*os.File{file, pipe, os.NewFile(uintptr(pair[0]), "socket")} {
		in := findPipedInput(f, func() { t.Errorf("%s is silent", f.Name()) })
		if !in.wasIgnored() {
			t.Errorf("%s: a guest that takes no offers drops the input unnoticed", f.Name())
		}
		in.Invite()
		if got := in.Peek(nil); string(got) != text || in.wasIgnored() {
			t.Errorf("%s: peeked %q", f.Name(), got)
		}
		if rest, err := io.ReadAll(f); err != nil || string(rest) != text || f != file && len(in.Peek(nil)) > 0 {
			t.Errorf("%s: %q is left: %v", f.Name(), rest, err)
		}
		defer f.Close()
	}
	if findPipedInput(file, nil) != nil || findPipedInput(strings.NewReader(text), nil) != nil {
		t.Error("the rest of a file that a loop reads counts as piped input")
	}
}

func TestInputThatComesLateIsOffered(t *testing.T) {
	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	defer w.Close()
	in := findPipedInput(r, func() {
		_, err := w.WriteString("late")
		must(t, err)
	})
	in.patience = time.Millisecond
	if got := in.Peek(nil); string(got) != "late" {
		t.Errorf("peeked %q, want the input that came after the note", got)
	}
}

func TestASilentPipeDoesNotOutlastTheCommand(t *testing.T) {
	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	defer w.Close()
	ended := make(chan struct{})
	in := findPipedInput(r, func() { close(ended) })
	in.patience = time.Millisecond
	in.Invite()
	if got := in.Peek(ended); len(got) > 0 || in.wasIgnored() {
		t.Errorf("peeked %q; ignored: %v", got, in.wasIgnored())
	}
}

// The guests of a taskHome take no offers.
func TestExecFailsIfTheGuestCannotBeOfferedItsInput(t *testing.T) {
	h := newTaskHome(t)
	h.wantMessage("manage start web", api.ExitOK)
	for input, want := range map[string]int{"": api.ExitOK, "a dump": api.ExitFailed} {
		r, w, err := os.Pipe()
		must(t, err)
		defer r.Close()
		_, err = w.WriteString(input)
		must(t, errors.Join(err, w.Close()))
		var talk strings.Builder
		if code := run(strings.Fields("manage exec web/0 -- true"), r, io.Discard, &talk); code != want || strings.Contains(talk.String(), "hint: -i passes") != (input != "") {
			t.Errorf("input %q: exit %d, want %d\n%s", input, code, want, &talk)
		}
	}
}
