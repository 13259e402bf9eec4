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
)

// entrypoint keeps the pack's application running as its restart policy says.
type entrypoint struct {
	mask func(output string) string // hides secrets in a reason; may be nil

	procs  *processes
	cmd    command
	env    func() []string // the environment of the next start; nil: cmd has it
	policy string
	out    io.Writer    // entrypoint output, both streams; writes never fail
	tail   *ring        // for what the output says in a reason
	pid    atomic.Int64 // of the latest run
	report func(appEvent)
	stop   syscall.Signal // asks it to end; 0: SIGTERM
	// why says what made a run end, where there is evidence of it; nil: nobody asks.
	why func(ending) string
	// seat is its place among systemd's units; nil: it needs none.
	seat *unitSeat
}

// unknownCode stands for an exit code that only systemd has seen.
const unknownCode = -1

// ending is a run of the application that has ended, or did not begin.
type ending struct {
	cmd    command
	began  time.Time
	code   int
	forked bool   // it had left its place to a daemon, whose code this is
	err    error  // it did not begin
	output string // the end of it
}

// run supervises until ctx ends; then it stops the application within grace
// and returns.
func (e *entrypoint) run(ctx context.Context, grace func() time.Duration) {
	before := e.seat.saved()
	if before.Done || before.Failed {
		e.report(appEvent{restarts: before.Restarts, done: before.Done, failed: before.Failed, reason: before.Reason})
		return
	}
	failures, restarts := 0, before.Restarts
	var failed time.Time // when the latest run ended that was a short one
	for {
		if e.seat != nil && !e.seat.take(ctx, func(reason string) { e.report(appEvent{restarts: restarts, reason: reason}) }) {
			return
		}
		started := time.Now()
		running := func() { e.report(appEvent{running: true, since: started, restarts: restarts, failedAt: failed}) }
		var end ending
		if before.Running {
			started, before.Running = before.Since, false
			end = e.resume(ctx, before, grace, running)
		} else {
			end = e.once(ctx, grace, running)
		}
		if ctx.Err() != nil {
			return
		}
		if e.seat != nil && e.seat.free() {
			continue // it was stopped in the machine, and has not failed
		}
		if time.Since(started) >= steadyRun {
			failures = 0
		} else {
			failed = time.Now()
		}
		failures++
		again, delay := afterExit(e.policy, end.code, failures)
		if !again {
			e.report(appEvent{restarts: restarts, done: end.code == 0, failed: end.code != 0, reason: e.reason(end)})
			return
		}
		why := e.reason(end)
		next := fmt.Sprintf(" (next start in %s)", delay)
		e.report(appEvent{restarts: restarts, failedAt: failed, why: why, reason: clipEnd(why, MaxReason-len(next)) + next})
		select {
		case <-ctx.Done():
			return
		case <-time.After(delay):
		}
		restarts++
	}
}

// reason is what a user reads of a run that has ended: the cause if it is known,
// else how it ended and what it said.
func (e *entrypoint) reason(end ending) string {
	if e.why != nil {
		if text := e.why(end); text != "" {
			return clipEnd(text, MaxReason)
		}
	}
	why := fmt.Sprintf("entrypoint exited with code %d", end.code)
	switch {
	case end.err != nil:
		return clipEnd("entrypoint could not start: "+end.err.Error(), MaxReason)
	case end.code == unknownCode:
		why = "entrypoint ended (its exit code is unknown, as the agent was restarted)"
	case end.forked:
		why = fmt.Sprintf("%s (there it ended with code %d)", forked(end.cmd.argv), end.code)
	case end.code > 128:
		why = fmt.Sprintf("entrypoint was ended by signal %d", end.code-128)
	case end.code == 0 && e.policy != RestartOnFailure && e.policy != RestartNever:
		why += "; if that is all it has to do: RESTART on-failure"
	}
	if e.mask != nil {
		end.output = e.mask(end.output)
	}
	const next = len(" (next start in 30s)")
	if said := telling(end.output, MaxReason-next-len(why)-len(": ")); said != "" && end.code != 0 {
		why += ": " + said
	}
	return why
}

// once runs the application to its end. When ctx ends it gets its stop signal, and
// SIGKILL after the grace time; so do the processes it left behind.
func (e *entrypoint) once(ctx context.Context, grace func() time.Duration, started func()) ending {
	end := ending{cmd: e.cmd, began: time.Now(), code: 127}
	if e.env != nil {
		end.cmd.env = e.env()
	}
	end.cmd = lendShell(end.cmd)
	r, w, err := e.seat.newOutput()
	if err != nil {
		end.err = err
		return end
	}
	defer r.Close()
	pid, exited, err := e.begin(end.cmd, w)
	w.Close()
	if err != nil {
		end.err = err
		return end
	}
	finishCopy := e.copyOutput(r)
	started()
	var limit time.Time
	select {
	case status := <-exited:
		if end.code = exitCode(status); end.code == 0 && time.Since(end.began) < forkTime {
			end.code, end.forked = e.background(ctx)
		}
		limit = time.Now().Add(grace())
	case <-ctx.Done():
		patience := grace()
		limit = time.Now().Add(patience)
		e.askToStop(pid)
		end.code = exitCode(awaitExit(pid, exited, patience))
		if !time.Now().Before(limit) {
			fmt.Fprintf(e.out, "[the entrypoint was killed: it had not ended %s after it was asked to]\n", patience)
		}
	}
	// What it has left may be a database: it is asked to end before it is made to.
	e.cmd.group.end(time.Until(limit))
	end.output = finishCopy()
	killGroup(pid, syscall.SIGKILL)
	return end
}

// copyOutput passes the output of a run on. finish closes r and returns the output's end.
func (e *entrypoint) copyOutput(r *os.File) (finish func() string) {
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		// The pipe ends when the last holder of it does. Nothing it is copied
		// into may fail, or the application would block on it.
		_, _ = io.Copy(io.MultiWriter(e.out, e.tail), r)
	}()
	return func() string {
		// Children that outlive the application may hold the pipe open: wait for
		// its last words only briefly.
		select {
		case <-copied:
		case <-time.After(200 * time.Millisecond):
		}
		r.Close()
		<-copied
		return e.tail.last()
	}
}

// begin starts a command whose output goes to w.
func (e *entrypoint) begin(c command, w *os.File) (pid int, exited <-chan syscall.WaitStatus, err error) {
	null, err := os.Open(os.DevNull)
	if err != nil {
		return 0, nil, err
	}
	defer null.Close()
	c.files = []*os.File{null, w, w}
	if c.image {
		c = adaptEntrypoint(c)
	}
	if pid, exited, err = e.procs.start(c); err == nil {
		e.pid.Store(int64(pid))
	}
	return pid, exited, err
}

const (
	// A program that ends well after longer than this has ended; before, it may
	// have left its place to a daemon.
	forkTime = 2 * time.Minute
	// What still runs after this long is no child that was about to end.
	daemonTime = time.Second
)

// background stays with the processes that an application left as it ended well,
// as daemons do, until they have ended or one ends badly, and returns that code.
func (e *entrypoint) background(ctx context.Context) (code int, daemon bool) {
	done := make(chan struct{})
	defer close(done)
	ends, open := make(chan int), 0
	for begun := time.Now(); ; {
		left := e.cmd.group.pids()
		for _, pid := range left {
			exited, ok := e.procs.adopt(pid)
			if !ok {
				continue
			}
			open++
			go func() {
				select {
				case status := <-exited:
					select {
					case ends <- exitCode(status):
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
			fmt.Fprintf(e.out, "[%s]\n", forked(e.cmd.argv))
		}
		if daemon {
			pause = time.Minute // its end is told; this is for children of children
		}
		select {
		case <-ctx.Done():
			return 0, daemon
		case code := <-ends:
			if open--; code != 0 {
				return code, daemon
			}
		case <-time.After(pause):
		}
	}
}

// stopGroup asks a process group to end by a signal, and makes it after the grace time.
func stopGroup(pid int, exited <-chan syscall.WaitStatus, ask syscall.Signal, grace time.Duration) syscall.WaitStatus {
	killGroup(pid, ask)
	return awaitExit(pid, exited, grace)
}

// askToStop sends the stop signal. In an image only the first process gets it, as in a
// container: the same signal may mean something else to its workers.
func (e *entrypoint) askToStop(pid int) {
	if !e.cmd.image {
		pid = -pid
	}
	_ = syscall.Kill(pid, cmp.Or(e.stop, syscall.SIGTERM)) // it may just have ended
}

// awaitExit waits for a process, and kills its group after the grace time.
func awaitExit(pid int, exited <-chan syscall.WaitStatus, grace time.Duration) syscall.WaitStatus {
	select {
	case s := <-exited:
		return s
	case <-time.After(grace):
		killGroup(pid, syscall.SIGKILL)
		return <-exited
	}
}

// killGroup signals a session's process group; a group that is gone is fine.
func killGroup(pid int, sig syscall.Signal) { _ = syscall.Kill(-pid, sig) }
