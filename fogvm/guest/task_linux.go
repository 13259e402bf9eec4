package guest

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

const (
	// taskWaitTime is how long a ready guest waits for its command.
	taskWaitTime = 5 * time.Minute
	// taskLinger lets form read the last output before another form may remove the task.
	taskLinger = time.Minute
)

type awaitedTask struct {
	id      string
	cmd     process.Command // without argv
	abandon *time.Timer
}

// prepareTask reports the guest as ready once it has its secrets and is on the mesh.
func (a *agent) prepareTask(cfg guestwire.Config, cmd process.Command, variables func() []string) error {
	for _, dir := range cfg.Task.Folders {
		if err := makeWorkdir(dir, cmd.As); err != nil {
			return fmt.Errorf("folder for the volume %s: %w", dir, err)
		}
	}
	a.updateCondition(func(c *condition) { c.hasApp = true })
	a.workers.Go(func() {
		a.awaitMesh(cfg)
		// The node may learn of the instance before it has all the secrets.
		for len(a.secrets.ListAll()) < cfg.Task.Secrets {
			if !wakeup.Sleep(a.appCtx, 50*time.Millisecond) {
				return
			}
		}
		cmd.Env = variables()
		abandon := time.AfterFunc(taskWaitTime, func() {
			a.task.Store(nil)
			a.onAppEvent(appEvent{done: true, why: codes.Why{Code: codes.TaskAbandoned}, reason: guestwire.ReasonTaskAbandoned})
		})
		a.task.Store(&awaitedTask{id: cfg.Task.ID, cmd: cmd, abandon: abandon})
		a.onAppEvent(appEvent{done: true, why: codes.Why{Code: codes.Other}, reason: "a task of form run"})
	})
	return nil
}

// claimTask returns the awaited task, only once. The caller must call scheduleAbandon on it.
func (a *agent) claimTask(id string) (*awaitedTask, error) {
	t := a.task.Load()
	if t == nil || t.id != id || !a.task.CompareAndSwap(t, nil) || !t.abandon.Stop() {
		return nil, guestwire.ErrNoTask
	}
	return t, nil
}

func (t *awaitedTask) scheduleAbandon() { t.abandon.Reset(taskLinger) }

// startTask starts a request's command as the entrypoint would run.
func (a *agent) startTask(t *awaitedTask, req guestwire.ExecRequest) (*execSession, error) {
	env := map[string]string{}
	for _, kv := range slices.Concat(t.cmd.Env, req.Env) {
		k, v, _ := strings.Cut(kv, "=")
		env[k] = v
	}
	cmd := t.cmd
	cmd.Argv, cmd.Env = req.Argv, login.EnvList(env)
	if cmd.Image {
		cmd.Env = appendTools(cmd.Env)
	}
	return a.startSession(withToolboxShell(cmd), req)
}
