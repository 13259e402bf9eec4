package guest

import (
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guest/diagnose"
	"github.com/formthefog/formation/fogvm/guest/health"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// Each status has the code of its cause. Its text must imply the same code, because a claim
// omits a code that its text implies.
func TestEndsOfTheAppHaveCodes(t *testing.T) {
	app := supervisor{restartRule: guestwire.RestartAlways, explain: (&diagnoser{}).explainExit}
	cmd := process.Command{Argv: []string{"/bin/true"}, Dir: "/"}
	for _, c := range []struct {
		end  runResult
		want codes.Why
	}{
		{runResult{}, codes.Why{Code: codes.Completed}},
		{runResult{forked: true}, codes.Why{Code: codes.Completed}},
		{runResult{code: 10, output: "waiting: it waits for its secrets\n"}, codes.Why{Code: codes.Exited, ExitCode: 10}},
		{runResult{code: 2, forked: true}, codes.Why{Code: codes.Exited, ExitCode: 2}},
		{runResult{code: unknownCode}, codes.Why{Code: codes.Exited}},
		{runResult{code: 139}, codes.Why{Code: codes.Killed, ExitCode: 139}},
		{runResult{code: 127, err: errors.New("no such file")}, codes.Why{Code: codes.CouldNotStart}},
		{runResult{code: 1, output: "MemoryError\n"}, codes.Why{Code: codes.OutOfMemory, ExitCode: 1}},
	} {
		c.end.cmd = cmd
		why, text := app.exitReason(c.end)
		a := newAgent(slog.New(slog.DiscardHandler), nil)
		a.cond.configured, a.cond.hasApp = true, true
		a.onAppEvent(appEvent{why: why, cause: text, reason: text})
		ended, _ := a.cond.computeStatus(time.Now())
		a.onAppEvent(appEvent{running: true, since: time.Now(), restarts: 1})
		restarted, _ := a.cond.computeStatus(time.Now())
		for _, s := range []guestwire.Status{ended, restarted} {
			implied := codes.FromText(s.Reason)
			if c.want.Code == codes.OutOfMemory {
				implied.ExitCode = c.want.ExitCode // the text lacks it
			}
			if s.Why != c.want || implied != c.want {
				t.Errorf("%q has the code %v and implies %v, want %v", s.Reason, s.Why, implied, c.want)
			}
		}
	}
}

func TestChecksAndWarningsHaveCodes(t *testing.T) {
	now, none := time.Now(), func(uint64) bool { return false }
	closed := health.CheckReachable(80, nil, none)
	loopback := health.CheckReachable(80, []health.Listener{{At: netip.MustParseAddrPort("127.0.0.1:80")}}, none)
	kill, _ := diagnose.DescribeOOMKill("Out of memory: Killed process 7 (app) total-vm:9kB, anon-rss:8kB", 1<<30)
	for _, c := range []struct {
		c    condition
		want codes.Code
	}{
		{condition{}, ""},
		{condition{checkErr: closed}, codes.Checking},
		{condition{checkErr: closed, wasReady: true}, codes.CheckFailed},
		{condition{checkErr: loopback}, codes.PortUnreachable},
		{condition{checkErr: health.NoOpenPortError{Text: closed.Error()}}, codes.PortUnreachable},
		{condition{checkErr: health.ForeignPortError{Text: describeSSHConflict(22)}}, codes.PortInUse},
		{condition{hold: &guestwire.Hold{Code: codes.AwaitsData, Reason: guestwire.ReasonRestoringVolumes}}, codes.AwaitsData},
		{condition{withdrawn: 1}, codes.Starting},
		{condition{note: kill, noteCode: codes.OutOfMemory}, codes.OutOfMemory},
		{condition{diskProblem: "its disk is full (1 GiB); delete files"}, codes.DiskFull},
		{condition{diskProblem: "its disk is full (1 GiB); delete files", checkErr: closed}, codes.Checking},
	} {
		c.c.configured, c.c.hasApp, c.c.hasCheck, c.c.checked = true, true, true, true
		c.c.app = appEvent{running: true, since: now.Add(-time.Hour)}
		if s, _ := c.c.computeStatus(now); s.Why.Code != c.want || codes.FromText(s.Reason).Code != c.want {
			t.Errorf("%q has the code %q and implies %q, want %q", s.Reason, s.Why.Code, codes.FromText(s.Reason).Code, c.want)
		}
	}
}

// A client that has not asked for codes may fail on a frame that it does not know.
func TestExecSendsACodeOnlyOnRequest(t *testing.T) {
	for asked, first := range map[bool]guestwire.FrameType{true: guestwire.FrameCode, false: guestwire.FrameError} {
		req := guestwire.ExecRequest{Argv: []string{"no-such-program"}, Workdir: "/", Codes: asked}
		client, _ := execRequestOn(t, req)
		if kind, text, err := guestwire.ReadFrame(client); err != nil || kind != first || asked && codes.Code(text) != codes.NoProgram {
			t.Errorf("asked %v: the first frame is of type %d with %q (%v)", asked, kind, text, err)
		}
		client.Close()
		client, _ = execRequestOn(t, req)
		if _, err := guestwire.RunExec(t.Context(), client, guestwire.ExecIO{Stdout: io.Discard, Stderr: io.Discard}); codes.Of(err) != codes.NoProgram {
			t.Errorf("asked %v: %v has the code %q", asked, err, codes.Of(err))
		}
	}
}
