package guest

import (
	"cmp"
	"errors"
	"time"

	"github.com/formthefog/formation/fogvm/guest/health"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/codes"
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
	why      codes.Why // of reason and cause
	cause    string    // reason without the restart time
}

// condition is all the state that determines the guest's status.
type condition struct {
	configErr   error // the configuration could not be applied
	configured  bool
	applying    bool // the configuration has arrived, but is not applied yet
	withdrawn   int  // number of running commands with WithdrawEnv
	stopping    bool
	overdue     bool // see Status.Overdue
	hold        *guestwire.Hold
	services    *guestwire.Status // of Config.Services together
	prepared    bool              // see Status.Prepared
	hasApp      bool
	app         appEvent
	hasCheck    bool
	awaitsPort  bool      // there is no check, but Config.ImagePorts; the next fields are about those
	checked     bool      // the check has a result for this run of the application
	checkErr    error     // the check's last result
	wasReady    bool      // ready at some time since boot
	lastExit    string    // the cause of the last restart
	lastWhy     codes.Why // of lastExit
	diskProblem string    // set if a disk is full
	busy        bool      // the application uses more than busyLoad
	workedAt    time.Time // when it last used more than idleLoad
	note        string    // a warning to show while the guest is ready
	noteCode    codes.Code

	written       codes.Written // see Status.Written
	hasWrittenAll bool
	hiding        string // a warning: data hides files of the release

	image       bool          // the application is a container image's
	startPeriod time.Duration // see run.Settings
	passed      bool          // the check has succeeded in this run of the application
}

// startGrace returns how long after a start a check may fail before its first success. Images get
// time by default: many set up a database first, with its port closed or on loopback.
func (c condition) startGrace() time.Duration {
	closed, isClosed := errors.AsType[health.NoOpenPortError](c.checkErr)
	switch {
	case !c.image:
		return c.startPeriod
	case !c.wasReady && (c.busy || isClosed && !closed.OtherPort):
		return max(c.startPeriod, health.LongestImageStart)
	}
	return max(c.startPeriod, steadyRun)
}

var errNotChecked = errors.New("its ports are not checked yet")

// portGrace returns how long a program is not ready because it has opened no port of its image. It may never open one.
func (c condition) portGrace() time.Duration {
	if c.wasReady || c.workedAt.IsZero() {
		return steadyRun
	}
	return min(max(steadyRun, c.workedAt.Sub(c.app.since)+setUpPause), longestPortWait)
}

const (
	// busyLoad and idleLoad are shares of a CPU. A program that copies files uses far less than busyLoad.
	busyLoad, idleLoad = 0.5, 0.05
	setUpPause         = 20 * time.Second // a set-up may be idle for so long
	longestPortWait    = 3 * time.Minute
)

func (c *condition) noteLoad(now time.Time, load float64) {
	c.busy = load > busyLoad
	if load > idleLoad {
		c.workedAt = now
	}
}

// computeStatus returns the status at time now. If time alone can change that status, recheck is
// the delay until then. codes.FromText matches on the prefix "waiting: ".
//
// After a run that was shorter than steadyRun, the application is not ready for steadyRun, even if
// its checks pass. Otherwise it would look healthy between two crashes.
func (c condition) computeStatus(now time.Time) (s guestwire.Status, recheck time.Duration) {
	s.Restarts = c.app.restarts
	set := func(phase guestwire.Phase, code codes.Code, reason string) {
		s.Phase, s.Why.Code, s.Reason = phase, code, reason
	}
	starting := func(code codes.Code, reason string) {
		set(guestwire.PhaseStarting, code, reason)
		// A crashing application must not look like a fresh start after each crash.
		if c.app.restarts > 0 && c.lastExit != "" {
			s.Phase = guestwire.PhaseUnhealthy
			if reason == "" {
				s.Why, s.Reason = c.lastWhy, c.lastExit
			}
		}
	}
	ran := now.Sub(c.app.since)
	loop := steadyRun - now.Sub(c.app.failedAt)
	var broken health.LoopbackError
	var other health.ForeignPortError
	switch {
	case c.stopping:
		s.Phase, s.Overdue = guestwire.PhaseStopping, c.overdue
	case c.configErr != nil:
		set(guestwire.PhaseFailed, codes.Of(c.configErr), c.configErr.Error())
	case !c.configured, c.applying:
		s.Phase = guestwire.PhaseStarting
	case c.hold != nil:
		set(guestwire.PhaseStarting, c.hold.Code, clip.KeepStart(c.hold.Reason, guestwire.MaxReason))
	case c.withdrawn > 0:
		set(guestwire.PhaseStarting, codes.Starting, "form commit is reading its changes")
	case c.services != nil:
		s = *c.services
	case c.hasApp && c.app.failed:
		s.Phase, s.Why, s.Reason = guestwire.PhaseFailed, c.app.why, c.app.reason
	case c.hasApp && c.app.done:
		s.Phase, s.Why, s.Reason = guestwire.PhaseReady, c.app.why, c.app.reason
	case c.hasApp && !c.app.running && c.app.reason == "":
		s.Phase = guestwire.PhaseStarting
	case c.hasApp && !c.app.running:
		s.Phase, s.Why, s.Reason = guestwire.PhaseUnhealthy, c.app.why, c.app.reason
	case c.hasApp && !c.app.failedAt.IsZero() && loop > 0:
		s.Phase, s.Why, s.Reason = guestwire.PhaseUnhealthy, c.lastWhy, c.lastExit
		recheck = loop
	case c.awaitsPort && !c.passed && ran < c.portGrace():
		set(guestwire.PhaseStarting, codes.Checking, "waiting: "+cmp.Or(c.checkErr, errNotChecked).Error())
		recheck = c.portGrace() - ran
	case c.hasCheck && !c.checked:
		starting("", "")
	case c.hasCheck && c.checkErr == nil:
		s.Phase = guestwire.PhaseReady
	case c.hasCheck && !c.passed && ran < c.startGrace():
		set(guestwire.PhaseStarting, codes.Checking, "waiting: "+c.checkErr.Error())
		recheck = c.startGrace() - ran
	case c.hasCheck && errors.As(c.checkErr, &health.NoOpenPortError{}):
		set(guestwire.PhaseReady, codes.PortUnreachable, "the program runs, but "+c.checkErr.Error())
	case errors.As(c.checkErr, &broken):
		starting(codes.Checking, "waiting: "+broken.Text)
		if ran >= settleTime {
			set(guestwire.PhaseUnhealthy, codes.PortUnreachable, broken.Text)
		} else {
			recheck = settleTime - ran
		}
	case errors.As(c.checkErr, &other):
		starting(codes.Checking, "waiting: "+other.Text)
		if ran >= steadyRun {
			set(guestwire.PhaseReady, codes.PortInUse, other.Text)
		} else {
			recheck = steadyRun - ran
		}
	case c.hasCheck && c.wasReady:
		set(guestwire.PhaseUnhealthy, codes.CheckFailed, c.checkErr.Error())
	case c.hasCheck:
		starting(codes.Checking, "waiting: "+c.checkErr.Error())
	case c.hasApp && ran < settleTime:
		starting("", "")
		recheck = settleTime - ran
	case c.hasApp && c.busy && ran < steadyRun && !c.wasReady:
		// In an emulated VM, a starting database takes longer than settleTime to fail.
		starting(codes.Starting, "it is still busy starting")
		recheck = steadyRun - ran
	default:
		s.Phase = guestwire.PhaseReady
	}
	if c.configured && !c.stopping {
		c.addWarnings(&s)
	}
	return s, recheck
}

// addWarnings adds the disk problem or the note to the reason of s.
func (c condition) addWarnings(s *guestwire.Status) {
	if s.Reason == "" && s.Phase == guestwire.PhaseReady && c.note != "" {
		s.Why.Code, s.Reason = c.noteCode, c.note
	}
	if s.Reason == "" && s.Phase == guestwire.PhaseReady && c.hiding != "" {
		s.Why.Code, s.Reason = codes.Ready, c.hiding
	}
	switch {
	case c.diskProblem == "":
	case s.Reason == "":
		s.Why.Code, s.Reason = codes.DiskFull, c.diskProblem
	default:
		s.Reason = clip.KeepStart(c.diskProblem+"; "+s.Reason, guestwire.MaxReason)
	}
}
