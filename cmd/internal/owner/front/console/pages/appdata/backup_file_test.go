package appdata

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

func TestABackupReplacesNoFileAndStaysInTheFolder(t *testing.T) {
	dir, outside := t.TempDir(), t.TempDir()
	taken := filepath.Join(dir, "taken")
	err := errors.Join(os.WriteFile(taken, []byte("precious"), 0o600), os.Symlink(outside, filepath.Join(dir, "out")), os.Symlink("missing", filepath.Join(dir, "dangling")))
	if err != nil {
		t.Fatal(err)
	}
	write := func(w io.Writer) error { _, err := io.WriteString(w, "backup"); return err }
	for name, write := range map[string]func(io.Writer) error{
		"": write, "taken": write, "dangling": write, "out/x": write, "../x": write, filepath.Join(outside, "x"): write, "no/folder": write,
		"broken": func(w io.Writer) error { return errors.Join(write(w), io.ErrUnexpectedEOF) },
		"meanwhile": func(w io.Writer) error {
			return errors.Join(write(w), os.Link(taken, filepath.Join(dir, "meanwhile")))
		},
	} {
		if _, err := folder(dir).createFile(name, write); err == nil {
			t.Errorf("%q was written", name)
		}
	}
	if size, err := folder(dir).createFile("new", write); err != nil || size != int64(len("backup")) {
		t.Errorf("a new file has %d bytes: %v", size, err)
	}
	for name, want := range map[string]string{"taken": "precious", "meanwhile": "precious", "new": "backup"} {
		if got, err := os.ReadFile(filepath.Join(dir, name)); string(got) != want {
			t.Errorf("%s has %q: %v", name, got, err)
		}
	}
	for path, want := range map[string]int{dir: 5, outside: 0} {
		if left, err := os.ReadDir(path); err != nil || len(left) != want {
			t.Errorf("%s has %v: %v", path, left, err)
		}
	}
}
