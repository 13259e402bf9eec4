package guest

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/guest/diagnose"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/applog"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// supervisor keeps a program running according to its restart rule.
type supervisor struct {
	mask func(output string) string // hides secrets in a reason; may be nil

	procs       *process.Reaper
	cmd         process.Command
	env         func() []string // returns the environment of the next start; nil: use cmd.env
	restartRule string
	out         io.Writer    // entrypoint output, both streams; writes never fail
	pid         atomic.Int64 // of the latest run
	report      func(appEvent)
	stopSignal  syscall.Signal // 0 means SIGTERM
	// explain returns why a run ended, or "" if that is unknown. It may be nil.
	explain func(runResult) (codes.Code, string)
	// overdue is called when a program is killed because it did not stop in time. It may be nil.
	overdue func()
	// unit is the program's systemd unit, or nil.
	unit *appUnit
}

// unknownCode stands for an exit code that only systemd has seen.
const unknownCode = -1

// runResult describes a run that has ended or could not start.
type runResult struct {
	cmd    process.Command
	began  time.Time
	code   int
	forked bool   // the program forked a daemon, and code is the daemon's
	err    error  // why it could not start
	output string // the end of the output
}

// run supervises the program until ctx ends, and then stops it within grace.
func (e *supervisor) run(ctx context.Context, grace func() time.Duration) {
	before := e.unit.loadRun()
	if before.Done || before.Failed {
		e.report(appEvent{restarts: before.Restarts, done: before.Done, failed: before.Failed, why: before.Why, reason: before.Reason})
		return
	}
	failures, restarts := 0, before.Restarts
	var failed time.Time // when the latest short run ended
	for {
		if e.unit != nil && !e.unit.awaitRunning(ctx, func(reason string) { e.report(appEvent{restarts: restarts, reason: reason}) }) {
			return
		}
		started := time.Now()
		running := func() { e.report(appEvent{running: true, since: started, restarts: restarts, failedAt: failed}) }
		var end runResult
		if before.Running {
			started, before.Running = before.Since, false
			end = e.resumeRun(ctx, before, grace, running)
		} else {
			end = e.runOnce(ctx, grace, running)
		}
		if ctx.Err() != nil {
			return
		}
		if e.unit != nil && e.unit.isStopped() {
			continue // systemctl stopped it, which is not a failure
		}
		if time.Since(started) >= steadyRun {
			failures = 0
		} else {
			failed = time.Now()
		}
		failures++
		again, delay := decideRestart(e.restartRule, end.code, failures)
		why, text := e.exitReason(end)
		if !again {
			e.report(appEvent{restarts: restarts, done: end.code == 0, failed: end.code != 0, why: why, reason: text})
			return
		}
		next := fmt.Sprintf(" (next start in %s)", delay)
		e.report(appEvent{restarts: restarts, failedAt: failed, why: why, cause: text, reason: clip.KeepStart(text, guestwire.MaxReason-len(next)) + next})
		if !wakeup.Sleep(ctx, delay) {
			return
		}
		restarts++
	}
}

// exitReason returns the status reason for a run that has ended: the cause if it is known, or else
// the exit code and the output. codes.FromText matches on "entrypoint exited with code".
func (e *supervisor) exitReason(end runResult) (codes.Why, string) {
	why := codes.Why{Code: codes.Exited}
	if end.err == nil && end.code != unknownCode {
		why.ExitCode = end.code
	}
	if e.explain != nil {
		if code, text := e.explain(end); text != "" {
			why.Code = code
			return why, clip.KeepStart(text, guestwire.MaxReason)
		}
	}
	text := fmt.Sprintf("entrypoint exited with code %d", end.code)
	switch {
	case end.err != nil:
		return codes.Why{Code: codes.CouldNotStart}, clip.KeepStart("entrypoint could not start: "+end.err.Error(), guestwire.MaxReason)
	case end.code == unknownCode:
		text = "entrypoint ended (its exit code is unknown, because the agent was restarted)"
	case end.forked:
		text = fmt.Sprintf("%s (the background process exited with code %d)", diagnose.DescribeDaemonized(end.cmd.Argv), end.code)
	case end.code > 128 && end.code <= 128+64: // Linux has 64 signals
		why.Code, text = codes.Killed, fmt.Sprintf("entrypoint was killed by signal %d", end.code-128)
	case end.code == 0 && e.restartRule != guestwire.RestartOnFailure && e.restartRule != guestwire.RestartNever:
		text += "; if it is meant to exit, use RESTART on-failure"
	}
	if end.code == 0 {
		return codes.Why{Code: codes.Completed}, text
	}
	if e.mask != nil {
		end.output = e.mask(end.output)
	}
	const next = len(" (next start in 30s)")
	if summary := applog.Summarize(end.output, guestwire.MaxReason-next-len(text)-len(": ")); summary != "" {
		text += ": " + summary
	}
	return why, text
}

// runOnce runs the program until it exits. When ctx ends, the program gets its stop signal, and
// SIGKILL after the grace time. Processes that it leaves behind are stopped too.
func (e *supervisor) runOnce(ctx context.Context, grace func() time.Duration, started func()) runResult {
	end := runResult{cmd: e.cmd, began: time.Now(), code: 127}
	if e.env != nil {
		end.cmd.Env = e.env()
	}
	end.cmd = withToolboxShell(end.cmd)
	r, w, err := e.unit.newOutput()
	if err != nil {
		end.err = err
		return end
	}
	defer r.Close()
	pid, exited, err := e.startProcess(end.cmd, w)
	w.Close()
	if err != nil {
		end.err = err
		return end
	}
	finishCopy := process.CopyOutput(e.out, r, process.LastOutputTime)
	started()
	var limit time.Time
	killed := false
	select {
	case status := <-exited:
		if end.code = process.ExitCode(status); end.code == 0 && time.Since(end.began) < forkTime {
			end.code, end.forked = e.superviseDaemons(ctx)
		}
		limit = time.Now().Add(grace())
	case <-ctx.Done():
		timeout := grace()
		limit = time.Now().Add(timeout)
		e.askToStop(pid)
		end.code = process.ExitCode(process.AwaitExit(pid, exited, timeout))
		killed = end.code == 128+int(syscall.SIGKILL) && !time.Now().Before(limit)
	}
	// A remaining process may be a database, so it gets SIGTERM before SIGKILL.
	if left := e.cmd.Group.Terminate(time.Until(limit)); ctx.Err() != nil && (killed || left) {
		e.reportOverdue(grace())
	}
	end.output = finishCopy()
	process.KillGroup(pid, syscall.SIGKILL)
	return end
}

func (e *supervisor) reportOverdue(grace time.Duration) {
	fmt.Fprintf(e.out, "[the entrypoint was killed: it was still running %s after its stop signal]\n", grace)
	if e.overdue != nil {
		e.overdue()
	}
}

func (e *supervisor) startProcess(c process.Command, w *os.File) (pid int, exited <-chan syscall.WaitStatus, err error) {
	c.Files = []*os.File{nil, w, w}
	if c.Image {
		c = adaptEntrypoint(c)
	}
	if pid, exited, err = e.procs.Start(c); err == nil {
		e.pid.Store(int64(pid))
	}
	return pid, exited, err
}

const (
	// A program that exits with code 0 within this time may have forked a daemon.
	forkTime = 2 * time.Minute
	// A child that still runs after this time counts as a daemon.
	daemonTime = time.Second
)

// superviseDaemons waits for the processes that a program left behind when it exited with code 0.
// It returns when all have ended, or with the code of the first that fails.
func (e *supervisor) superviseDaemons(ctx context.Context) (code int, daemon bool) {
	done := make(chan struct{})
	defer close(done)
	ends, open := make(chan int), 0
	for begun := time.Now(); ; {
		left := e.cmd.Group.ListPIDs()
		for _, pid := range left {
			exited, ok := e.procs.WatchOrphan(pid)
			if !ok {
				continue
			}
			open++
			go func() {
				select {
				case status := <-exited:
					select {
					case ends <- process.ExitCode(status):
					case <-done:
					}
				case <-done:
				}
			}()
		}
		if len(left) == 0 && open == 0 {
			return 0, daemon
		}
		pause := daemonTime / 10
		if !daemon && time.Since(begun) >= daemonTime {
			daemon = true
			fmt.Fprintf(e.out, "[%s]\n", diagnose.DescribeDaemonized(e.cmd.Argv))
		}
		if daemon {
			pause = time.Minute // exits arrive on ends; polling only finds grandchildren
		}
		select {
		case <-ctx.Done():
			return 0, daemon
		case code := <-ends:
			open--
			if code != 0 {
				return code, daemon
			}
		case <-time.After(pause):
		}
	}
}

// askToStop sends the stop signal. In an image only the first process gets it, as in a
// container: the same signal may mean something else to its workers.
func (e *supervisor) askToStop(pid int) {
	if !e.cmd.Image {
		pid = -pid
	}
	_ = syscall.Kill(pid, cmp.Or(e.stopSignal, syscall.SIGTERM)) // it may just have ended
}
