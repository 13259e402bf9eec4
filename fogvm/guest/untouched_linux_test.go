package guest

import (
	"os"
	"path/filepath"
	"testing"
)

// A file stays untouched across boots while only the agent writes it. Any other write ends that.
func TestUntouchedAccountFiles(t *testing.T) {
	disk := t.TempDir()
	file := filepath.Join(disk, changedFiles, "/etc/passwd")
	check(t, os.MkdirAll(filepath.Dir(file), 0o755))
	start := func(agentWrites string) bool {
		t.Helper()
		u, err := findUntouched(disk)
		check(t, err)
		check(t, os.WriteFile(file, []byte(agentWrites), 0o644))
		check(t, recordUntouched(disk, u))
		return u["/etc/passwd"]
	}
	if !start("root, alice") || !start("root, alice, bob") {
		t.Error("a file that only the agent wrote is not marked as untouched")
	}
	check(t, os.WriteFile(file, []byte("root, alice, bob, mysql"), 0o644))
	if start("root, alice, bob, mysql, carol") || start("root, alice") {
		t.Error("a file that a package also wrote is marked as untouched")
	}
}
