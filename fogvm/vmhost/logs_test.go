package vmhost

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func (m *managed) readLog(t *testing.T, o LogOptions) string {
	t.Helper()
	r, err := m.Logs(t.Context(), "web-0", o)
	must(t, err)
	defer r.Close()
	text, err := io.ReadAll(r)
	must(t, err)
	return string(text)
}

func TestLogsOutliveReleasesButNotTheInstance(t *testing.T) {
	r := fakeRig(t)
	r.cfg.Fake.Script = func(vm vmspec.VM) FakeRun { return FakeRun{Output: "this is " + vm.Pack + "\n"} }
	r.vm.OwnerKey = "owner"
	m := r.manage(t)
	for n, pack := range []string{"one", "two", "one"} {
		r.vm.Incarnation, r.vm.Pack = pack, pack
		m.sync(t, r.vm)
		m.await(t, r, "web-0", "ready", func(s vmspec.Status) bool { return ready(s) && s.Incarnation == pack })
		if got := m.readLog(t, LogOptions{}); strings.Count(got, "\n") != n+1 {
			t.Fatalf("after %d releases: %q", n+1, got)
		}
	}
	if got := m.readLog(t, LogOptions{}); got != "this is one\nthis is two\nthis is one\n" {
		t.Errorf("after a rollback: %q", got)
	}
	if got := m.readLog(t, LogOptions{Pack: "two", Tail: 15}); got != "this is two\n" {
		t.Errorf("of one release: %q", got)
	}
	follower, err := m.Logs(t.Context(), "web-0", LogOptions{Follow: true})
	must(t, err)
	defer follower.Close()
	m.sync(t)
	if got, err := io.ReadAll(follower); err != nil || strings.Count(string(got), "\n") != 3 {
		t.Errorf("until the replica has left: %q, %v", got, err)
	}
	if left, err := m.LeftLogs(t.Context(), LogOptions{}); err != nil || left["web-0"] == nil {
		t.Errorf("logs of replicas that have left: %v, %v", left, err)
	}
	m.SetDeletedFunc(func(_, owner string) bool { return owner == "owner" })
	testwait.Until(t, r.patience, "the logs are deleted", func() bool {
		left, err := os.ReadDir(filepath.Join(r.cfg.Dir, keptLogsDir))
		return err == nil && len(left) == 0
	})
}
