package guest

import (
	"errors"
	"time"
)

// settleTime is how long an application without checks has to run to be ready.
const settleTime = 10 * time.Second

// appEvent is what the supervisor last said of the application.
type appEvent struct {
	running  bool
	since    time.Time // of this run
	restarts int
	failedAt time.Time // when a run ended that had not lasted steadyRun; zero: none did
	failed   bool      // it ended badly and will not be started again
	done     bool      // it ended well and will not be started again
	reason   string    // why it is not running, and what comes next
	why      string    // the first half of it
}

// condition is everything the guest's status follows from.
type condition struct {
	configErr  error // the configuration could not be applied
	configured bool
	applying   bool // the configuration has arrived, and is not applied yet
	withdrawn  int  // commands with Withdraw that run
	stopping   bool
	hasApp     bool
	app        appEvent
	hasCheck   bool
	checked    bool   // the check has answered for this run of the application
	checkErr   error  // its last answer
	wasReady   bool   // ready at some time since boot
	lastExit   string // why it was started again
	disk       string // what is wrong with the disk; "" for nothing
	busy       bool   // the application takes half a processor or more
	note       string // what else a user of a ready guest should know

	image       bool          // the application is a container image's
	startPeriod time.Duration // see run.Settings
	passed      bool          // the check has succeeded in this run of the application
}

// longestImageStart bounds how long an image that is busy, or has no port open, counts as starting.
const longestImageStart = 10 * time.Minute

// startTime is for how long after a start a check may fail before its first success. Images
// get time by default: many set a database up first, with its port closed or on loopback.
func (c condition) startTime() time.Duration {
	closed, isClosed := errors.AsType[unopened](c.checkErr)
	switch {
	case !c.image:
		return c.startPeriod
	case !c.wasReady && (c.busy || isClosed && !closed.otherPort):
		return max(c.startPeriod, longestImageStart)
	}
	return max(c.startPeriod, steadyRun)
}

// verdict is the status that follows from c at time now. When it may change by
// time alone, recheck says after how long.
//
// An application that ended within steadyRun of its start is not ready for as long
// again, whatever its checks say: in a loop of failures it would look well between
// two of them.
func (c condition) verdict(now time.Time) (s Status, recheck time.Duration) {
	s.Restarts = c.app.restarts
	starting := func(reason string) {
		s.Phase, s.Reason = PhaseStarting, reason
		// An application that keeps dying does not look fresh between deaths.
		if c.app.restarts > 0 && c.lastExit != "" {
			s.Phase = PhaseUnhealthy
			if reason == "" {
				s.Reason = c.lastExit
			}
		}
	}
	ran := now.Sub(c.app.since)
	loop := steadyRun - now.Sub(c.app.failedAt)
	var broken fault
	var other foreign
	switch {
	case c.stopping:
		s.Phase = PhaseStopping
	case c.configErr != nil:
		s.Phase, s.Reason = PhaseFailed, c.configErr.Error()
	case !c.configured, c.applying:
		s.Phase = PhaseStarting
	case c.withdrawn > 0:
		s.Phase, s.Reason = PhaseStarting, "form commit reads its changes"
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
	case c.hasCheck && !c.passed && ran < c.startTime():
		s.Phase, s.Reason = PhaseStarting, "waiting: "+c.checkErr.Error()
		recheck = c.startTime() - ran
	case errors.As(c.checkErr, &unopened{}):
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
		// A database that an emulated machine starts takes longer to fail.
		starting("it is still busy starting")
		recheck = steadyRun - ran
	default:
		s.Phase = PhaseReady
	}
	if c.configured && !c.stopping {
		s.Reason = c.remarks(s)
	}
	return s, recheck
}

// remarks adds to a reason what is wrong beside it.
func (c condition) remarks(s Status) string {
	reason := s.Reason
	if reason == "" && s.Phase == PhaseReady {
		reason = c.note
	}
	switch {
	case c.disk == "":
		return reason
	case reason == "":
		return c.disk
	}
	return clipEnd(c.disk+"; "+reason, MaxReason)
}
