package bounded

import (
	"os"
	"path/filepath"
	"testing"
)

func TestReadFileStopsAtItsLimit(t *testing.T) {
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, make([]byte, 1024), 0o600); err != nil {
		t.Fatal(err)
	}
	if b, err := ReadFile(name, 1024); len(b) != 1024 || err != nil {
		t.Errorf("at the limit: %d bytes, %v", len(b), err)
	}
	if err := os.Truncate(name, 1<<40); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadFile(name, 1024); err == nil || err.Error() != name+" is larger than 1 KiB" {
		t.Errorf("beyond the limit: %v", err)
	}
}
