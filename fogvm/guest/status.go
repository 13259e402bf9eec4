package guest

import (
	"errors"
	"time"
)

// settleTime is how long an application without checks has to run to be ready.
const settleTime = 10 * time.Second

// appEvent is the supervisor's latest report on the application.
type appEvent struct {
	running  bool
	since    time.Time // start of this run
	restarts int
	failedAt time.Time // end of the last run shorter than steadyRun; zero: none
	failed   bool      // it failed and will not be restarted
	done     bool      // it succeeded and will not be restarted
	reason   string    // why it is not running, and when it restarts
	cause    string    // reason without the restart time
}

// condition is all the state that determines the guest's status.
type condition struct {
	configErr   error // the configuration could not be applied
	configured  bool
	applying    bool // the configuration has arrived, but is not applied yet
	withdrawn   int  // number of running commands with WithdrawEnv
	stopping    bool
	hasApp      bool
	app         appEvent
	hasCheck    bool
	checked     bool   // the check has a result for this run of the application
	checkErr    error  // the check's last result
	wasReady    bool   // ready at some time since boot
	lastExit    string // the cause of the last restart
	diskProblem string // set if a disk is full
	busy        bool   // the application uses more than half a CPU
	note        string // a warning to show while the guest is ready

	image       bool          // the application is a container image's
	startPeriod time.Duration // see run.Settings
	passed      bool          // the check has succeeded in this run of the application
}

// longestImageStart bounds how long an image that is busy, or has no port open, counts as starting.
const longestImageStart = 10 * time.Minute

// startGrace returns how long after a start a check may fail before its first success. Images get
// time by default: many set up a database first, with its port closed or on loopback.
func (c condition) startGrace() time.Duration {
	closed, isClosed := errors.AsType[noOpenPortError](c.checkErr)
	switch {
	case !c.image:
		return c.startPeriod
	case !c.wasReady && (c.busy || isClosed && !closed.otherPort):
		return max(c.startPeriod, longestImageStart)
	}
	return max(c.startPeriod, steadyRun)
}

// computeStatus returns the status at time now. If time alone can change that status, recheck is
// the delay until then. Other versions of form match on the prefix "waiting: ".
//
// After a run that was shorter than steadyRun, the application is not ready for steadyRun, even if
// its checks pass. Otherwise it would look healthy between two crashes.
func (c condition) computeStatus(now time.Time) (s Status, recheck time.Duration) {
	s.Restarts = c.app.restarts
	starting := func(reason string) {
		s.Phase, s.Reason = PhaseStarting, reason
		// A crashing application must not look like a fresh start after each crash.
		if c.app.restarts > 0 && c.lastExit != "" {
			s.Phase = PhaseUnhealthy
			if reason == "" {
				s.Reason = c.lastExit
			}
		}
	}
	ran := now.Sub(c.app.since)
	loop := steadyRun - now.Sub(c.app.failedAt)
	var broken loopbackError
	var other foreignPortError
	switch {
	case c.stopping:
		s.Phase = PhaseStopping
	case c.configErr != nil:
		s.Phase, s.Reason = PhaseFailed, c.configErr.Error()
	case !c.configured, c.applying:
		s.Phase = PhaseStarting
	case c.withdrawn > 0:
		s.Phase, s.Reason = PhaseStarting, "form commit is reading its changes"
	case c.hasApp && c.app.failed:
		s.Phase, s.Reason = PhaseFailed, c.app.reason
	case c.hasApp && c.app.done:
		s.Phase, s.Reason = PhaseReady, c.app.reason
	case c.hasApp && !c.app.running && c.app.reason == "":
		s.Phase = PhaseStarting
	case c.hasApp && !c.app.running:
		s.Phase, s.Reason = PhaseUnhealthy, c.app.reason
	case c.hasApp && !c.app.failedAt.IsZero() && loop > 0:
		s.Phase, s.Reason = PhaseUnhealthy, c.lastExit
		recheck = loop
	case c.hasCheck && !c.checked:
		starting("")
	case c.hasCheck && c.checkErr == nil:
		s.Phase = PhaseReady
	case c.hasCheck && !c.passed && ran < c.startGrace():
		s.Phase, s.Reason = PhaseStarting, "waiting: "+c.checkErr.Error()
		recheck = c.startGrace() - ran
	case errors.As(c.checkErr, &noOpenPortError{}):
		s.Phase, s.Reason = PhaseReady, "the program runs, but "+c.checkErr.Error()
	case errors.As(c.checkErr, &broken):
		if starting("waiting: " + broken.text); ran >= settleTime {
			s.Phase, s.Reason = PhaseUnhealthy, broken.text
		} else {
			recheck = settleTime - ran
		}
	case errors.As(c.checkErr, &other):
		if starting("waiting: " + other.text); ran >= steadyRun {
			s.Phase, s.Reason = PhaseReady, other.text
		} else {
			recheck = steadyRun - ran
		}
	case c.hasCheck && c.wasReady:
		s.Phase, s.Reason = PhaseUnhealthy, c.checkErr.Error()
	case c.hasCheck:
		starting("waiting: " + c.checkErr.Error())
	case c.hasApp && ran < settleTime:
		starting("")
		recheck = settleTime - ran
	case c.hasApp && c.busy && ran < steadyRun && !c.wasReady:
		// In an emulated VM, a starting database takes longer than settleTime to fail.
		starting("it is still busy starting")
		recheck = steadyRun - ran
	default:
		s.Phase = PhaseReady
	}
	if c.configured && !c.stopping {
		s.Reason = c.reasonWithWarnings(s)
	}
	return s, recheck
}

// reasonWithWarnings returns the reason of s, combined with the disk problem or the note.
func (c condition) reasonWithWarnings(s Status) string {
	reason := s.Reason
	if reason == "" && s.Phase == PhaseReady {
		reason = c.note
	}
	switch {
	case c.diskProblem == "":
		return reason
	case reason == "":
		return c.diskProblem
	}
	return keepStart(c.diskProblem+"; "+reason, MaxReason)
}
