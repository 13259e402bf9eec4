package logfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Failed writes are dropped and counted without an error, and logging resumes when there is space.
func TestLogOnAFullDisk(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.log")
	r, err := OpenRotatingFile(path, 1<<20)
	check(t, err)
	write := func(line string) {
		t.Helper()
		// Copy as the supervisor does from the application's pipe.
		if n, err := io.Copy(io.MultiWriter(r, io.Discard), strings.NewReader(line)); err != nil || int(n) != len(line) {
			t.Errorf("%q: %d bytes, %v", line, n, err)
		}
	}
	write("one\n")
	good := r.f
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	check(t, err)
	defer full.Close()
	r.f = full
	write("two\n")
	write("three\n")
	r.f = good
	write("four\n")
	write("five\n")
	if got, err := os.ReadFile(path); err != nil || string(got) != "one\n\n[10 bytes of output lost]\nfour\nfive\n" {
		t.Errorf("%q, %v", got, err)
	}
	check(t, r.Close())
	if _, err := r.Write([]byte("x")); !errors.Is(err, os.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}

func TestLogAfterAFailedRotation(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	move := func(from, to string) {
		t.Helper()
		check(t, os.Rename(from, to))
	}
	check(t, os.Mkdir(dir, 0o755))
	path := filepath.Join(dir, "app.log")
	r, err := OpenRotatingFile(path, 8)
	check(t, err)
	defer r.Close()
	for _, step := range []struct {
		do   func()
		line string
	}{
		{func() {}, "one two\n"},
		{func() { move(dir, dir+"-away") }, "lost\n"},
		{func() { move(dir+"-away", dir) }, "three\n"},
	} {
		step.do()
		if n, err := r.Write([]byte(step.line)); err != nil || n != len(step.line) {
			t.Errorf("%q: %d, %v", step.line, n, err)
		}
	}
	if got, err := os.ReadFile(path); err != nil || !strings.HasSuffix(string(got), "[5 bytes of output lost]\nthree\n") {
		t.Errorf("%q, %v", got, err)
	}
	// The new file cannot be opened: the next write tries again.
	check(t, os.Remove(path))
	r.f.Close()
	r.f = nil
	if n, err := r.Write([]byte("four\n")); n != 5 || err != nil {
		t.Errorf("%d, %v", n, err)
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != "four\n" {
		t.Errorf("%q, %v", got, err)
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
