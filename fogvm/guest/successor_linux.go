package guest

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guest/unitfiles"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/jsonfile"
	"github.com/formthefog/formation/internal/wakeup"
)

// When the agent beside systemd dies, systemd starts a successor. Services and the entrypoint keep
// running. This file has the state that an agent saves for its successor.

const rejoinTime = time.Minute

// BecomeSuccessor turns the process that systemd started into the agent, or returns an error.
func BecomeSuccessor() error {
	// Programs of the guest must not inherit the lock that this process has waited for.
	if err := unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC); err != nil {
		return fmt.Errorf("close inherited files: %w", err)
	}
	return syscall.Exec(unitfiles.ShutdownProgram, []string{BesideProcessName, unitfiles.SuccessorArg}, []string{"PATH=" + login.DefaultPath})
}

// lockAgentFile writes the channel's mark to unitfiles.AgentFile, and locks the file until the result
// is closed or this process ends.
func lockAgentFile(mark string) (*os.File, error) {
	f, err := os.OpenFile(unitfiles.AgentFile, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	if _, err = f.WriteString(mark); err == nil {
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", unitfiles.AgentFile, err), f.Close())
	}
	return f, nil
}

// rejoinHost ends the dead agent's session on port, and returns the mark of this boot.
func rejoinHost(port io.ReadWriteCloser) ([]byte, error) {
	text, err := os.ReadFile(unitfiles.AgentFile)
	if err != nil {
		return nil, err
	}
	mark, err := hex.DecodeString(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", unitfiles.AgentFile, err)
	}
	defer time.AfterFunc(rejoinTime, func() { port.Close() }).Stop()
	return mark, guestwire.ExchangeMarks(port, mark)
}

// Files in appUnit.dir.
const (
	runFile    = "entrypoint.json" // savedRun
	outputFile = "entrypoint.out"  // a named pipe
)

type savedRun struct {
	PID                   int
	Since                 time.Time
	Restarts              int
	Running, Done, Failed bool
	Reason                string
	Why                   codes.Why
}

func (u *appUnit) saveRun(pid int, e appEvent) {
	text, err := json.Marshal(savedRun{pid, e.since, e.restarts, e.running, e.done, e.failed, e.reason, e.why})
	if err == nil {
		err = replaceFile(filepath.Join(u.dir, runFile), string(text), 0o600)
	}
	if err != nil {
		u.log.Warn("cannot save the entrypoint's state", "err", err)
	}
}

// loadRun returns the entrypoint's state as an earlier agent saved it, or zero.
func (u *appUnit) loadRun() (run savedRun) {
	if u == nil {
		return run
	}
	if err := jsonfile.ReadIfExists(filepath.Join(u.dir, runFile), &run); err != nil {
		u.log.Warn("cannot read the entrypoint's saved state", "err", err)
	}
	if !run.Running && len(u.group.ListPIDs()) > 0 { // the agent died right after a start
		return savedRun{Since: time.Now(), Restarts: run.Restarts, Running: true}
	}
	return run
}

// newOutput creates the output pipe of one run. Beside systemd it is a named pipe, and the
// entrypoint's end is also open for reading. While no agent reads, the output waits in the pipe,
// and the entrypoint gets no SIGPIPE.
func (u *appUnit) newOutput() (r, w *os.File, err error) {
	if u == nil {
		return os.Pipe()
	}
	path := filepath.Join(u.dir, outputFile)
	if err := os.RemoveAll(path); err != nil {
		return nil, nil, err
	}
	if err := unix.Mkfifo(path, 0o600); err != nil {
		return nil, nil, fmt.Errorf("make %s: %w", path, err)
	}
	if w, err = os.OpenFile(path, os.O_RDWR, 0); err != nil {
		return nil, nil, err
	}
	if r, err = u.openOutput(); err != nil {
		return nil, nil, errors.Join(err, w.Close())
	}
	return r, w, nil
}

func (u *appUnit) openOutput() (*os.File, error) {
	return os.OpenFile(filepath.Join(u.dir, outputFile), os.O_RDONLY|unix.O_NONBLOCK, 0)
}

// resumeRun is runOnce for a run that an earlier agent started. The process has become systemd's
// child, so its exit code is unknown, and any exit counts as a failure.
func (e *supervisor) resumeRun(ctx context.Context, run savedRun, grace func() time.Duration, started func()) runResult {
	end := runResult{cmd: e.cmd, began: run.Since, code: unknownCode}
	r, err := e.unit.openOutput()
	if err != nil {
		e.cmd.Group.Terminate(grace())
		end.err = err
		return end
	}
	finishCopy := process.CopyOutput(e.out, r, process.LastOutputTime)
	e.pid.Store(int64(run.PID))
	foreground := slices.Contains(e.cmd.Group.ListPIDs(), run.PID)
	runs := func() bool {
		pids := e.cmd.Group.ListPIDs()
		return slices.Contains(pids, run.PID) || !foreground && len(pids) > 0
	}
	awaitEnd := func(ctx context.Context) {
		for ctx.Err() == nil && runs() {
			wakeup.Sleep(ctx, 250*time.Millisecond)
		}
	}
	if runs() {
		started()
	}
	awaitEnd(ctx)
	limit := time.Now().Add(grace())
	if foreground && runs() {
		e.askToStop(run.PID)
		stopping, cancel := context.WithDeadline(context.Background(), limit)
		defer cancel()
		awaitEnd(stopping)
	}
	if e.cmd.Group.Terminate(time.Until(limit)) && ctx.Err() != nil {
		e.reportOverdue(grace())
	}
	end.output = finishCopy()
	return end
}
