package jsonfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyAMissingFileIsForgiven(t *testing.T) {
	path, n := filepath.Join(t.TempDir(), "n.json"), 1
	if err := Read(path, &n); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Read of a missing file: %v", err)
	}
	if err := ReadIfExists(path, &n); err != nil || n != 1 {
		t.Errorf("a missing file gives %d, %v", n, err)
	}
	if err := errors.Join(Write(path, 2), ReadIfExists(path, &n)); err != nil || n != 2 {
		t.Errorf("a written file gives %d, %v", n, err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
		t.Errorf("the file is not private: %v, %v", info, err)
	}
	if err := os.Truncate(path, 0); err != nil || ReadIfExists(path, &n) == nil {
		t.Errorf("an empty file counts as missing: %v", err)
	}
}
