package main

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/mod/module"
)

var version = module.Version{Path: "github.com/formthefog/formation", Version: "v0.0.0"}

// `go install …/cmd/form@VERSION` needs an archive that contains every file.
func TestTheModuleHasAnArchive(t *testing.T) {
	if err := writeArchive(io.Discard, "../..", version); err != nil {
		t.Fatal(err)
	}
}

// Windows reserves the file name nul, so no archive may contain it.
func TestAnArchiveRefusesNamesThatSomeSystemsLack(t *testing.T) {
	top := t.TempDir()
	if out, err := exec.Command("git", "init", "-q", top).CombinedOutput(); err != nil {
		t.Fatalf("git init: %v: %s", err, out)
	}
	for _, name := range []string{"go.mod", "fine.txt", "nul.txt"} {
		if err := os.WriteFile(filepath.Join(top, name), []byte("module example.org/m\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	err := writeArchive(io.Discard, top, module.Version{Path: "example.org/m", Version: "v1.0.0"})
	if err == nil || !strings.Contains(err.Error(), "nul.txt") || strings.Contains(err.Error(), "fine.txt") {
		t.Errorf("got %v, want an error that names nul.txt alone", err)
	}
}
