package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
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
			t.Errorf("%s: an older guest drops the input without a warning", f.Name())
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

func TestAPipeThatStaysSilentEndsTheInput(t *testing.T) {
	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	defer w.Close()
	warned := false
	in := findPipedInput(r, func() { warned = true })
	in.patience = time.Millisecond
	if got := in.Peek(nil); len(got) > 0 || !warned {
		t.Errorf("peeked %q; warned: %v", got, warned)
	}
}
