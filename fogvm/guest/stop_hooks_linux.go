package guest

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store/run"
)

// runApp supervises the entrypoint until the VM stops. The stop hooks then run before the stop signal, and use a part of its time.
func (a *agent) runApp(app *supervisor, cfg guestwire.Config) {
	if len(cfg.StopHooks) == 0 {
		app.run(a.appCtx, a.stopTime)
		return
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var used atomic.Int64
	defer context.AfterFunc(a.appCtx, func() {
		defer stop()
		begun := time.Now()
		limited, cancel := context.WithTimeout(ctx, a.stopTime())
		defer cancel()
		for _, h := range cfg.StopHooks {
			if err := a.runHook(limited, cfg, h, app.out); err != nil {
				fmt.Fprintf(app.out, "[pre_stop failed: %v]\n", err)
			}
		}
		used.Store(int64(time.Since(begun).Truncate(time.Second)))
	})()
	app.run(ctx, func() time.Duration { return max(a.stopTime()-time.Duration(used.Load()), time.Second) })
}

// runHook does nothing unless the entrypoint runs.
func (a *agent) runHook(ctx context.Context, cfg guestwire.Config, h run.Hook, out io.Writer) error {
	a.mu.Lock()
	isRunning, appCommand := a.cond.app.running, a.appCommand
	a.mu.Unlock()
	if !isRunning {
		return nil
	}
	cmd, err := a.hookCommand(appCommand(), cfg, h)
	if err != nil {
		return err
	}
	output, code, err := a.procs.RunForOutput(ctx, withToolboxShell(cmd))
	fmt.Fprint(out, output)
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("%s has not ended in time; raise stop_grace_period", h.Command[0])
	case err == nil && code != 0:
		return fmt.Errorf("%s exited with code %d", h.Command[0], code)
	}
	return err
}

// hookCommand applies a hook's settings to the entrypoint's.
func (a *agent) hookCommand(cmd process.Command, cfg guestwire.Config, h run.Hook) (process.Command, error) {
	users, err := readAccounts()
	if err != nil {
		return cmd, err
	}
	if cmd.As, err = users.FindSessionUser(cfg, h.User); err != nil {
		return cmd, err
	}
	secrets := a.secrets.EnvVariables()
	if cmd.Argv, err = run.RevealArguments(h.Command, secrets); err != nil {
		return cmd, err
	}
	added, err := run.RevealArguments(h.Env, secrets)
	a.mu.Lock()
	defer a.mu.Unlock()
	cmd.Dir, cmd.Env = cmp.Or(h.Workdir, cmd.Dir), a.environment.ForEntrypoint(cmd.As, cfg, append(secrets, added...)...)
	return cmd, err
}
