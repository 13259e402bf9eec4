package guest

import (
	"crypto/rand"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// jobKillDelay is the time from SIGTERM to SIGKILL for a run that is over its time limit.
const jobKillDelay = 10 * time.Second

// startJob is the agent's jobtable.Starter. The command runs as the entrypoint does.
func (a *agent) startJob(call guestwire.JobCall, out io.Writer, end func(guestwire.JobAnswer)) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.appCommand == nil || a.cond.stopping {
		return false
	}
	appCommand := a.appCommand
	a.workers.Go(func() {
		cmd := appCommand()
		cmd.Argv, cmd.Env = call.Argv, append(cmd.Env, "FORMATION_JOB="+call.Job)
		var err error
		if cmd.Group, err = process.NewCgroup("/sys/fs/cgroup", "formation-job-"+rand.Text()); err != nil {
			a.log.Warn("no control group for the job", "job", call.Job, "err", err)
		}
		result, err := a.runJob(withToolboxShell(cmd), time.Duration(call.Seconds)*time.Second, out)
		if err != nil {
			result = guestwire.JobAnswer{State: guestwire.JobNotStarted, Reason: err.Error()}
		}
		end(result)
	})
	return true
}

// runJob runs a command to its end, and kills the processes that it leaves. It removes cmd.group.
func (a *agent) runJob(cmd process.Command, limit time.Duration, out io.Writer) (guestwire.JobAnswer, error) {
	defer a.removeJobGroup(cmd.Group)
	r, w, err := os.Pipe()
	if err != nil {
		return guestwire.JobAnswer{}, err
	}
	defer r.Close()
	cmd.Files = []*os.File{nil, w, w}
	pid, exited, err := a.procs.Start(cmd)
	w.Close()
	if err != nil {
		return guestwire.JobAnswer{}, err
	}
	finishCopy := process.CopyOutput(out, r, time.Second)
	result := guestwire.JobAnswer{State: guestwire.JobExited}
	select {
	case status := <-exited:
		result.Exit = process.ExitCode(status)
	case <-time.After(limit):
		result = guestwire.JobAnswer{State: guestwire.JobTimedOut, Exit: process.ExitCode(process.StopGroup(pid, exited, syscall.SIGTERM, jobKillDelay))}
	case <-a.appCtx.Done():
		grace := a.stopTime()
		// A short run may finish, because nothing repeats it.
		select {
		case status := <-exited:
			result.Exit = process.ExitCode(status)
		case <-time.After(grace / 2):
			result = guestwire.JobAnswer{State: guestwire.JobInterrupted, Exit: process.ExitCode(process.StopGroup(pid, exited, syscall.SIGTERM, grace/2))}
		}
	}
	process.KillGroup(pid, syscall.SIGKILL)
	cmd.Group.Terminate(0)
	finishCopy()
	return result, nil
}

// removeJobGroup removes the control group of a run that has ended.
func (a *agent) removeJobGroup(g *process.Cgroup) {
	if g == nil {
		return
	}
	// The group is busy for a moment after its last process has left the list.
	err := syscall.Rmdir(g.Dir)
	for deadline := time.Now().Add(time.Second); err == syscall.EBUSY && time.Now().Before(deadline); err = syscall.Rmdir(g.Dir) {
		time.Sleep(10 * time.Millisecond)
	}
	if err != nil {
		a.log.Warn("the control group of a job stays", "err", err)
	}
}
