package reconcile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/boottime"
)

// The number stays the same when formd restarts. A copied data folder, another boot and a torn file
// each give a new one.
func TestMachineRun(t *testing.T) {
	runOf := func(dir string) uint64 {
		t.Helper()
		run, err := HostRunID(dir)
		if err != nil || run == 0 {
			t.Fatalf("run %d, %v", run, err)
		}
		return run
	}
	dir, copied := t.TempDir(), t.TempDir()
	run := runOf(dir)
	if again := runOf(dir); again != run {
		t.Errorf("the run number changed after a restart: %d, was %d", again, run)
	}
	text, err := os.ReadFile(filepath.Join(dir, runFile))
	must(t, err)
	boot, err := boottime.ID()
	must(t, err)
	for what, b := range map[string]string{
		"a copy":       string(text),
		"another boot": strings.Replace(string(text), boot, strings.Repeat("0", len(boot)), 1),
		"torn":         string(text[:len(text)/2]),
		"empty":        "",
	} {
		must(t, os.WriteFile(filepath.Join(copied, runFile), []byte(b), 0o600))
		other := runOf(copied)
		if other == run {
			t.Errorf("%s: the run number equals the original's", what)
		}
		if runOf(copied) != other {
			t.Errorf("%s: the run number changes at each start", what)
		}
	}
	if left, err := os.ReadDir(copied); err != nil || len(left) != 1 {
		t.Errorf("the folder contains %v, want only the run file: %v", left, err)
	}
}
