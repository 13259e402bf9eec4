package vmhost

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store/run"
)

// QEMU, and then the shim, is killed during a copy of the volumes. The VM boots again with every
// confirmed row, and a later checkpoint has them all.
func TestKillDuringACopyLosesNoRow(t *testing.T) {
	t.Parallel()
	r := quickRig(t)
	r.vm.VolumeBytes, r.vm.Guest.Volumes = 256<<20, []run.Volume{{Path: "/data", Bytes: 256 << 20}}
	m := r.manage(t)
	t.Cleanup(func() {
		m.sync(t)
		testwait.Until(t, r.patience, "the VM is removed", func() bool { return len(m.List()) == 0 })
	})
	m.sync(t, r.vm)
	s := m.await(t, r, "web-0", "ready", ready)
	sh := func(script string) string {
		t.Helper()
		out, code := m.exec(t, "web-0", guestwire.ExecRequest{Argv: []string{"sh", "-ec", script}})
		if code != 0 {
			t.Fatalf("%s: exit %d: %s", script, code, out)
		}
		return strings.TrimSpace(out)
	}
	insert := func() { sh("seq 100 >>/data/rows; sync -f /data") }
	restartedWith := func(rows int) {
		t.Helper()
		s = m.await(t, r, "web-0", "ready again", func(now vmspec.Status) bool { return ready(now) && now.PID != s.PID })
		if got := sh("wc -l </data/rows"); got != strconv.Itoa(rows) {
			t.Fatalf("%s rows, want %d", got, rows)
		}
	}
	if err := m.TakeCheckpoint(t.Context(), "web-0", "empty", ""); err != nil {
		t.Fatal(err)
	}
	sh("yes | head -c 32M >/data/ballast") // the copy takes a while
	for n, victim := range []string{"qemu", "shim"} {
		insert()
		taken := make(chan error, 1)
		go func() { taken <- m.TakeCheckpoint(t.Context(), "web-0", victim, "") }()
		image := filepath.Join(m.disks.VolumesOf("web-0"), copiedDisk)
		for deadline := time.Now().Add(r.patience); len(taken) == 0 && time.Now().Before(deadline); time.Sleep(time.Millisecond) {
			if info, err := os.Stat(image); err == nil && info.Size() > 1<<20 {
				break
			}
		}
		kill(t, []int{s.PID, s.ShimPID}[n])
		testwait.Until(t, r.patience, "the checkpoint request returns", func() bool { return len(taken) > 0 })
		err := <-taken // on a busy host the copy may have been quicker than the kill
		t.Logf("%s is killed: %v", victim, err)
		if listed := slices.Contains(names(t, m.Manager, "web-0"), victim); listed != (err == nil) {
			t.Errorf("checkpoint listed: %v, but the request returned %v", listed, err)
		}
		(&tableHost{Manager: m.Manager, t: t}).noLeftovers()
		restartedWith(100 * (n + 1))
	}
	if err := m.TakeCheckpoint(t.Context(), "web-0", "last", ""); err != nil {
		t.Fatal(err)
	}
	insert()
	disk := filepath.Join(t.TempDir(), "disk")
	if err := disks.WriteCheckpoint(disk, m.disks.VolumesOf("web-0"), "last"); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("e2fsck", "-p", "-E", "journal_only", disk).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	out, err := exec.Command("debugfs", "-R", "cat /"+r.vm.Guest.Volumes[0].Folder()+"/rows", disk).Output()
	if n := strings.Count(string(out), "\n"); err != nil || n != 200 {
		t.Errorf("the checkpoint has %d rows, want 200: %v", n, err)
	}
}
