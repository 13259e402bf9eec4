package browser

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestTheBrowserGetsAPrivateFileInsteadOfTheLink(t *testing.T) {
	program := filepath.Join(t.TempDir(), "browser")
	if err := os.WriteFile(program, []byte("#!/bin/sh\nprintf %s \"$*\" >\"$0.new\" && mv \"$0.new\" \"$0.args\"\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	o := Opener{Getenv: func(name string) string { return map[string]string{"BROWSER": program}[name] }}
	if err := o.Open("http://127.0.0.1:1/#code=SECRET&app=web"); err != nil {
		t.Fatal(err)
	}
	var args []byte
	testwait.UntilNil(t, time.Minute, "the browser to start", func() (err error) {
		args, err = os.ReadFile(program + ".args")
		return err
	})
	page, readErr := os.ReadFile(string(args))
	info, err := os.Stat(string(args))
	if err = errors.Join(err, readErr); err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(args), "SECRET") || info.Mode().Perm() != 0o600 || !strings.Contains(string(page), "url=http://127.0.0.1:1/#code=SECRET&amp;app=web") {
		t.Errorf("the browser got %s, with mode %v: %s", args, info.Mode(), page)
	}
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(string(args)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the file is still there: %v", err)
	}
}
