package guest

import (
	"crypto/rand"
	"errors"
	"io"
	"os"
	"syscall"
	"time"
)

// jobKillDelay is the time from SIGTERM to SIGKILL for a run that is over its time limit.
const jobKillDelay = 10 * time.Second

// startJob is the agent's JobStarter. The command runs as the entrypoint does.
func (a *agent) startJob(call JobCall, out io.Writer, end func(JobAnswer)) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.appCommand == nil || a.cond.stopping {
		return false
	}
	appCommand := a.appCommand
	a.workers.Go(func() {
		cmd := appCommand()
		cmd.argv, cmd.env = call.Argv, append(cmd.env, "FORMATION_JOB="+call.Job)
		var err error
		if cmd.group, err = newCgroup("/sys/fs/cgroup", "formation-job-"+rand.Text()); err != nil {
			a.log.Warn("no control group for the job", "job", call.Job, "err", err)
		}
		result, err := a.runJob(withToolboxShell(cmd), time.Duration(call.Seconds)*time.Second, out)
		if err != nil {
			result = JobAnswer{State: JobNotStarted, Reason: err.Error()}
		}
		end(result)
	})
	return true
}

// runJob runs a command to its end, and kills the processes that it leaves. It removes cmd.group.
func (a *agent) runJob(cmd command, limit time.Duration, out io.Writer) (JobAnswer, error) {
	defer a.removeJobGroup(cmd.group)
	r, w, err := os.Pipe()
	if err != nil {
		return JobAnswer{}, err
	}
	defer r.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		return JobAnswer{}, errors.Join(err, w.Close())
	}
	cmd.files = []*os.File{null, w, w}
	pid, exited, err := a.procs.start(cmd)
	null.Close()
	w.Close()
	if err != nil {
		return JobAnswer{}, err
	}
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		_, _ = io.Copy(out, r) // ends when r is closed on return
	}()
	result := JobAnswer{State: JobExited}
	select {
	case status := <-exited:
		result.Exit = exitCode(status)
	case <-time.After(limit):
		result = JobAnswer{State: JobTimedOut, Exit: exitCode(stopGroup(pid, exited, syscall.SIGTERM, jobKillDelay))}
	case <-a.appCtx.Done():
		a.mu.Lock()
		grace := a.grace
		a.mu.Unlock()
		// A short run may finish, because nothing repeats it.
		select {
		case status := <-exited:
			result.Exit = exitCode(status)
		case <-time.After(grace / 2):
			result = JobAnswer{State: JobInterrupted, Exit: exitCode(stopGroup(pid, exited, syscall.SIGTERM, grace/2))}
		}
	}
	killGroup(pid, syscall.SIGKILL)
	cmd.group.terminate(0)
	select {
	case <-copied:
	case <-time.After(time.Second): // a process outside the groups has the pipe open
	}
	return result, nil
}

// removeJobGroup removes the control group of a run that has ended.
func (a *agent) removeJobGroup(g *cgroup) {
	if g == nil {
		return
	}
	// The group is busy for a moment after its last process has left the list.
	err := syscall.Rmdir(g.dir)
	for deadline := time.Now().Add(time.Second); err == syscall.EBUSY && time.Now().Before(deadline); err = syscall.Rmdir(g.dir) {
		time.Sleep(10 * time.Millisecond)
	}
	if err != nil {
		a.log.Warn("the control group of a job stays", "err", err)
	}
}
