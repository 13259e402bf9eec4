package guest

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func TestARunLeavesNoProcessBehind(t *testing.T) {
	// The shell goes on once the daemon has its own session, and has printed its PID.
	const daemon = `echo $(setsid sh -c 'trap "" TERM; echo $$; exec sleep 60 >&-' &); `
	for _, c := range []struct {
		state, line string
		limit       time.Duration
	}{{guestwire.JobExited, daemon, time.Minute}, {guestwire.JobTimedOut, daemon + "sleep 60", 3 * time.Second}} {
		t.Run(c.state, func(t *testing.T) {
			group, err := process.NewCgroup(becomeGuestLike(t).Dir, "run")
			check(t, err)
			a := newAgent(slog.New(slog.DiscardHandler), nil)
			a.procs = startReaper(t)
			var out lockedBuffer
			result, err := a.runJob(process.Command{Argv: []string{"sh", "-c", c.line}, Dir: "/", As: currentAccount(), Group: group}, c.limit, &out)
			pid, notPID := strconv.Atoi(strings.TrimSpace(out.String()))
			if err != nil || notPID != nil || result.State != c.state {
				t.Fatalf("%+v, %v, output %q", result, err, out.String())
			}
			testwait.Until(t, 10*time.Second, "the daemon to end", func() bool { return syscall.Kill(pid, 0) == syscall.ESRCH })
			if _, err := os.Stat(group.Dir); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("the control group stays: %v", err)
			}
		})
	}
}
