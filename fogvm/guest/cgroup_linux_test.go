package guest

import (
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func mountUntilCleanup(t *testing.T, kind, at, options string) {
	t.Helper()
	if err := unix.Mount("none", at, kind, 0, options); err != nil {
		t.Skipf("mount %s: %v", kind, err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(at, unix.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
}

// becomeGuestLike makes the test inherit orphans like process 1, and returns a cgroup for an application.
func becomeGuestLike(t *testing.T) *process.Cgroup {
	skipUnlessRoot(t)
	check(t, unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))
	root := t.TempDir()
	mountUntilCleanup(t, "cgroup2", root, "")
	g, err := process.NewCgroup(root, "formation-test-"+t.Name()[strings.LastIndexByte(t.Name(), '/')+1:])
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() {
		if err := os.Remove(g.Dir); err != nil {
			t.Error(err)
		}
	})
	return g
}

// A program that forks a daemon counts as one run, until the daemon ends.
func TestDaemonsAreSupervised(t *testing.T) {
	t.Run("a daemon keeps running until it gets SIGTERM", func(t *testing.T) {
		g := becomeGuestLike(t)
		events, out := superviseIn(t, g, guestwire.RestartAlways, []string{"sh", "-c", `setsid sh -c 'trap "echo bye; exit 0" TERM; echo up; while :; do sleep 0.1; done' & exit 0`},
			func(_ appEvent, output string) bool { return strings.Contains(output, "went to the background") })
		if len(events) != 1 || !events[0].running || !strings.HasSuffix(out, "bye\n") {
			t.Errorf("%+v, output %q", events, out)
		}
		if left := g.ListPIDs(); len(left) > 0 {
			t.Errorf("left: %v", left)
		}
	})
	t.Run("a daemon fails in the background", func(t *testing.T) {
		events, _ := superviseIn(t, becomeGuestLike(t), guestwire.RestartNever, []string{"sh", "-c", `setsid sh -c 'sleep 1.5; echo no database; exit 3' & exit 0`}, nil)
		if last := events[len(events)-1]; !last.failed || !strings.Contains(last.reason, "went to the background") || !strings.Contains(last.reason, "code 3): no database") {
			t.Errorf("%+v", events)
		}
	})
	t.Run("a short-lived child is not a daemon", func(t *testing.T) {
		events, out := superviseIn(t, becomeGuestLike(t), guestwire.RestartOnFailure, []string{"sh", "-c", "(sleep 0.2; echo last) & exit 0"}, nil)
		if last := events[len(events)-1]; !last.done || out != "last\n" {
			t.Errorf("%+v, output %q", events, out)
		}
	})
	t.Run("the children of a failed program are killed", func(t *testing.T) {
		g := becomeGuestLike(t)
		begun := time.Now()
		events, _ := superviseIn(t, g, guestwire.RestartNever, []string{"sh", "-c", "setsid sleep 60 & exit 3"}, nil)
		if last := events[len(events)-1]; !last.failed || len(g.ListPIDs()) > 0 || time.Since(begun) > 10*time.Second {
			t.Errorf("%+v, left %v after %s", events, g.ListPIDs(), time.Since(begun))
		}
	})
}

// An application is busy while it computes, and not while it waits.
func TestIsBusy(t *testing.T) {
	run := func(t *testing.T, line string) (v *diagnoser, took time.Duration) {
		g := becomeGuestLike(t)
		v = &diagnoser{group: g, cpu: g.CPUTime(), cpuAt: time.Now()}
		superviseIn(t, g, guestwire.RestartNever, []string{"sh", "-c", line}, nil)
		return v, g.CPUTime() - v.cpu
	}
	t.Run("waits", func(t *testing.T) {
		if v, took := run(t, "sleep 0.5"); v.measureLoad(time.Now()) > busyLoad {
			t.Errorf("%s of CPU time in half a second counted as busy", took)
		}
	})
	t.Run("computes", func(t *testing.T) {
		// On a loaded machine, this takes longer than its CPU time.
		v, took := run(t, "i=0; while [ $i -lt 100000 ]; do i=$((i+1)); done")
		if took == 0 || v.measureLoad(v.cpuAt.Add(took*3/2)) <= busyLoad {
			t.Errorf("%s of CPU time in %s did not count as busy", took, took*3/2)
		}
	})
}
