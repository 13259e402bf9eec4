package scripts

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// With pipefail, a pipe into grep -q is a race: if the writer is still running when grep exits, it
// dies of SIGPIPE and the pipe reports "not found".
func TestNoPipeEndsEarly(t *testing.T) {
	early := regexp.MustCompile(`\|\s*grep\s+(-\w+\s+)*-\w*[qm]`)
	read := 0
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && path != ".." && (strings.HasPrefix(d.Name(), ".") || d.Name() == "node_modules") {
			return fs.SkipDir
		}
		if filepath.Ext(path) != ".sh" {
			return nil
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if !strings.Contains(string(text), "pipefail") && !strings.Contains(string(text), "env.sh") && !strings.HasSuffix(path, "_fix.sh") {
			return nil
		}
		read++
		for i, line := range strings.Split(string(text), "\n") {
			if early.MatchString(line) {
				t.Errorf("%s:%d: %s\nthis pipe may close before its writer ends; use: grep -q PATTERN <<<\"$(COMMAND)\"", path, i+1, strings.TrimSpace(line))
			}
		}
		return nil
	})
	if err != nil || read < 10 {
		t.Fatalf("read %d scripts, want at least 10: %v", read, err)
	}
}
