package guest

import (
	"os"
	"path/filepath"
	"testing"
)

func TestMissingWorkdirIsCreated(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a", "b")
	for range 2 {
		if err := makeWorkdir(dir, currentAccount()); err != nil {
			t.Error(err)
		}
		if info, err := os.Stat(dir); err != nil || !info.IsDir() {
			t.Errorf("%v", err)
		}
	}
	file := filepath.Join(dir, "file")
	check(t, os.WriteFile(file, nil, 0o600))
	if err := makeWorkdir(file, currentAccount()); err == nil {
		t.Error("a regular file was accepted as the working directory")
	}
}
