package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// Under systemd, only a host shutdown moves or stops the VMs. It begins while formd still runs.
func TestUnits(t *testing.T) {
	for _, needed := range []string{"/lib/systemd/systemd", "/sys/fs/cgroup/systemd"} {
		if _, err := os.Stat(needed); err != nil || os.Geteuid() != 0 {
			t.Skipf("cannot start systemd here: needs root and %s", needed)
		}
	}
	dir := t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "testdata/units.sh", dir).CombinedOutput()
	got, readErr := os.ReadFile(filepath.Join(dir, "log"))
	if err != nil || readErr != nil {
		t.Fatalf("%v, %v\n%s", err, readErr, out)
	}
	if want := "run\nrun ends\nrun\nthe host goes down\nguests shutdown\nrun ends\nguests stop\n"; string(got) != want {
		t.Errorf("systemd did\n%swant\n%s", got, want)
	}
}
