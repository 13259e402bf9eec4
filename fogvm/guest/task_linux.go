package guest

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// taskPatience is how long a ready guest waits for its command.
	taskPatience = 5 * time.Minute
	// taskLinger lets form read the last output before another form may remove the task.
	taskLinger = time.Minute
)

// awaitedTask is how the command of a Task will run.
type awaitedTask struct {
	id      string
	cmd     command // without argv
	abandon *time.Timer
}

// prepareTask reports the guest as ready once it has its secrets and is on the mesh.
func (a *agent) prepareTask(cfg Config, cmd command, variables func() []string) error {
	for _, dir := range cfg.Task.Folders {
		if err := makeWorkdir(dir, cmd.as); err != nil {
			return fmt.Errorf("folder for the volume %s: %w", dir, err)
		}
	}
	a.update(func(c *condition) { c.hasApp = true })
	a.tasks.Go(func() {
		a.awaitMesh(cfg)
		// The node may have heard of the instance before it heard of all its secrets.
		for a.vault.count() < cfg.Task.Secrets {
			select {
			case <-a.appCtx.Done():
				return
			case <-time.After(50 * time.Millisecond):
			}
		}
		cmd.env = variables()
		abandon := time.AfterFunc(taskPatience, func() {
			a.task.Store(nil)
			a.onApp(appEvent{done: true, reason: TaskAbandoned})
		})
		a.task.Store(&awaitedTask{id: cfg.Task.ID, cmd: cmd, abandon: abandon})
		a.onApp(appEvent{done: true, reason: "a task of form run"})
	})
	return nil
}

// takeTask hands out the awaited task, once. The caller calls its finish.
func (a *agent) takeTask(id string) (*awaitedTask, error) {
	t := a.task.Load()
	if t == nil || t.id != id || !a.task.CompareAndSwap(t, nil) || !t.abandon.Stop() {
		return nil, ErrNoTask
	}
	return t, nil
}

func (t *awaitedTask) finish() { t.abandon.Reset(taskLinger) }

// startTask starts a request's command as the entrypoint would run.
func (a *agent) startTask(t *awaitedTask, req ExecRequest) (*execSession, error) {
	env := map[string]string{}
	for _, kv := range slices.Concat(t.cmd.env, req.Env) {
		k, v, _ := strings.Cut(kv, "=")
		env[k] = v
	}
	cmd := t.cmd
	cmd.argv, cmd.env = req.Argv, list(env)
	if cmd.image {
		cmd.env = appendTools(cmd.env)
		cmd = lendShell(cmd)
	}
	cmd = lendShell(cmd)
	if req.TTY {
		return a.startTTY(cmd, req.Size)
	}
	return a.startPipes(cmd)
}
