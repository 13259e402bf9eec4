package guest

import (
	"errors"
	"testing"
	"time"

	"github.com/formthefog/formation/fogvm/guest/health"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestComputeStatus(t *testing.T) {
	now := time.Unix(1000, 0)
	failing := errors.New("tcp port 80 does not accept connections")
	up := appEvent{running: true, since: now.Add(-time.Second)}
	long := appEvent{running: true, since: now.Add(-time.Minute)}
	again := func(ago time.Duration) appEvent {
		return appEvent{running: true, since: now.Add(-ago + time.Second), restarts: 1, failedAt: now.Add(-ago)}
	}
	for _, c := range []struct {
		name   string
		c      condition
		phase  guestwire.Phase
		reason string
	}{
		{"not configured", condition{}, guestwire.PhaseStarting, ""},
		{"bad configuration", condition{configured: true, configErr: failing}, guestwire.PhaseFailed, failing.Error()},
		{"no app, no check", condition{configured: true, app: long}, guestwire.PhaseReady, ""},
		{"app before its start", condition{configured: true, hasApp: true}, guestwire.PhaseStarting, ""},
		{"app up for a second", condition{configured: true, hasApp: true, app: up}, guestwire.PhaseStarting, ""},
		{"app up for nine seconds", condition{configured: true, hasApp: true, app: appEvent{running: true, since: now.Add(-9 * time.Second)}}, guestwire.PhaseStarting, ""},
		{"app up for 50 seconds and still busy", condition{configured: true, hasApp: true, busy: true, app: appEvent{running: true, since: now.Add(-50 * time.Second)}}, guestwire.PhaseStarting, "it is still busy starting"},
		{"busy for a minute", condition{configured: true, hasApp: true, busy: true, app: long}, guestwire.PhaseReady, ""},
		{"busy after it became ready", condition{configured: true, hasApp: true, busy: true, wasReady: true, app: appEvent{running: true, since: now.Add(-50 * time.Second)}}, guestwire.PhaseReady, ""},
		{"app up for ten seconds", condition{configured: true, hasApp: true, app: appEvent{running: true, since: now.Add(-settleTime)}}, guestwire.PhaseReady, ""},
		{"app up, but the last failure was less than a minute ago", condition{configured: true, hasApp: true, app: again(30 * time.Second), lastExit: "exited"}, guestwire.PhaseUnhealthy, "exited"},
		{"port open less than a minute after a failure", condition{configured: true, hasApp: true, app: again(30 * time.Second), hasCheck: true, checked: true, lastExit: "exited"}, guestwire.PhaseUnhealthy, "exited"},
		{"a minute after the last failure", condition{configured: true, hasApp: true, app: again(time.Minute), hasCheck: true, checked: true, lastExit: "exited"}, guestwire.PhaseReady, ""},
		{"restarted after a long run", condition{configured: true, hasApp: true, app: appEvent{running: true, since: now, restarts: 1}, hasCheck: true, checked: true, lastExit: "exited"}, guestwire.PhaseReady, ""},
		{"port open on loopback only, just started", condition{configured: true, hasApp: true, app: up, hasCheck: true, checked: true, checkErr: health.LoopbackError{Text: "on 127.0.0.1 only"}}, guestwire.PhaseStarting, "waiting: on 127.0.0.1 only"},
		{"port open on loopback only, up for a minute", condition{configured: true, hasApp: true, app: long, hasCheck: true, checked: true, checkErr: health.LoopbackError{Text: "on 127.0.0.1 only"}}, guestwire.PhaseUnhealthy, "on 127.0.0.1 only"},
		{"another program has the port, up for 59 seconds", condition{configured: true, hasApp: true, app: appEvent{running: true, since: now.Add(-59 * time.Second)}, hasCheck: true, checked: true, checkErr: health.ForeignPortError{Text: "sshd"}}, guestwire.PhaseStarting, "waiting: sshd"},
		{"another program has the port, up for a minute", condition{configured: true, hasApp: true, app: long, hasCheck: true, checked: true, checkErr: health.ForeignPortError{Text: "sshd"}}, guestwire.PhaseReady, "sshd"},
		{"ready with a full disk", condition{configured: true, hasApp: true, app: long, diskProblem: "disk full"}, guestwire.PhaseReady, "disk full"},
		{"failing with a full disk", condition{configured: true, hasApp: true, app: appEvent{reason: "exited"}, diskProblem: "disk full"}, guestwire.PhaseUnhealthy, "disk full; exited"},
		{"ready with a note", condition{configured: true, hasApp: true, app: long, note: "out of memory"}, guestwire.PhaseReady, "out of memory"},
		{"app up for a minute", condition{configured: true, hasApp: true, app: long}, guestwire.PhaseReady, ""},
		{"no port of the image is open", condition{configured: true, hasApp: true, awaitsPort: true, app: appEvent{running: true, since: now.Add(-50 * time.Second)}, checkErr: failing}, guestwire.PhaseStarting, "waiting: " + failing.Error()},
		{"no port of the image is open after a minute", condition{configured: true, hasApp: true, awaitsPort: true, app: long, checkErr: health.NoOpenPortError{}}, guestwire.PhaseReady, ""},
		{"no port of the image is open after a busy minute", condition{configured: true, hasApp: true, awaitsPort: true, workedAt: now.Add(-10 * time.Second), app: long, checkErr: failing}, guestwire.PhaseStarting, "waiting: " + failing.Error()},
		{"no port of the image is open after its work", condition{configured: true, hasApp: true, awaitsPort: true, workedAt: now.Add(-setUpPause), app: long, checkErr: failing}, guestwire.PhaseReady, ""},
		{"a worker never rests", condition{configured: true, hasApp: true, awaitsPort: true, workedAt: now, app: appEvent{running: true, since: now.Add(-longestPortWait)}, checkErr: failing}, guestwire.PhaseReady, ""},
		{"a port of the image was open", condition{configured: true, hasApp: true, awaitsPort: true, passed: true, app: appEvent{running: true, since: now.Add(-settleTime)}, checkErr: failing}, guestwire.PhaseReady, ""},
		{"check has not answered", condition{configured: true, hasApp: true, app: long, hasCheck: true}, guestwire.PhaseStarting, ""},
		{"check passes at once", condition{configured: true, hasApp: true, app: up, hasCheck: true, checked: true}, guestwire.PhaseReady, ""},
		{"check fails, never ready", condition{configured: true, hasApp: true, app: long, hasCheck: true, checked: true, checkErr: failing}, guestwire.PhaseStarting, "waiting: " + failing.Error()},
		{"check fails, was ready", condition{configured: true, hasApp: true, app: long, hasCheck: true, checked: true, checkErr: failing, wasReady: true}, guestwire.PhaseUnhealthy, failing.Error()},
		{"restarted long ago, and its check fails", condition{configured: true, hasApp: true, app: appEvent{running: true, since: now.Add(-time.Hour), restarts: 1}, hasCheck: true, checked: true, checkErr: failing, lastExit: "exited"}, guestwire.PhaseUnhealthy, "waiting: " + failing.Error()},
		{"between restarts", condition{configured: true, hasApp: true, app: appEvent{reason: "exited"}}, guestwire.PhaseUnhealthy, "exited"},
		{"just restarted", condition{configured: true, hasApp: true, app: appEvent{running: true, since: now, restarts: 2}, lastExit: "exited"}, guestwire.PhaseUnhealthy, "exited"},
		{"gave up", condition{configured: true, hasApp: true, app: appEvent{failed: true, reason: "code 2"}}, guestwire.PhaseFailed, "code 2"},
		{"a job that is done", condition{configured: true, hasApp: true, app: appEvent{done: true, reason: "code 0"}}, guestwire.PhaseReady, "code 0"},
		{"stopping wins", condition{configured: true, stopping: true, configErr: failing}, guestwire.PhaseStopping, ""},
	} {
		s, recheck := c.c.computeStatus(now)
		if s.Phase != c.phase || s.Reason != c.reason {
			t.Errorf("%s: %s %q, want %s %q", c.name, s.Phase, s.Reason, c.phase, c.reason)
		}
		if recheck == 0 {
			continue
		}
		if early, _ := c.c.computeStatus(now.Add(recheck - 1)); early.Phase != s.Phase {
			t.Errorf("%s: the phase changed to %s before the recheck time of %s", c.name, early.Phase, recheck)
		}
		if late, _ := c.c.computeStatus(now.Add(recheck)); late.Phase == s.Phase && late.Reason == s.Reason {
			t.Errorf("%s: the status is unchanged at the recheck time of %s", c.name, recheck)
		}
	}
}

func TestDecideRestart(t *testing.T) {
	for _, c := range []struct {
		restartRule    string
		code, failures int
		again          bool
		delay          time.Duration
	}{
		{guestwire.RestartNever, 1, 1, false, 0}, {guestwire.RestartNever, 0, 1, false, 0},
		{guestwire.RestartOnFailure, 0, 1, false, 0}, {guestwire.RestartOnFailure, 1, 1, true, time.Second},
		{guestwire.RestartAlways, 0, 1, true, time.Second}, {"", 3, 3, true, 4 * time.Second},
		{guestwire.RestartAlways, 1, 1000, true, maxBackoff},
	} {
		again, delay := decideRestart(c.restartRule, c.code, c.failures)
		if again != c.again || delay != c.delay {
			t.Errorf("decideRestart(%q, %d, %d) = %v, %s", c.restartRule, c.code, c.failures, again, delay)
		}
	}
}

func TestGuestWithoutAnEntrypointIsNotReadyWhileItIsSetUp(t *testing.T) {
	if s, _ := (condition{configured: true, applying: true}).computeStatus(time.Now()); s.Phase != guestwire.PhaseStarting {
		t.Errorf("the phase is %s, want starting", s.Phase)
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
