package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/config"
	"github.com/formthefog/formation/cmd/internal/packer"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// taskStartLimit limits the wait for a task's VM, including the transfer of its pack.
const taskStartLimit = 30 * time.Minute

type taskOptions struct {
	pack, memory, disk string
	env                []string
	noTTY              bool
}

// taskRequest is the validated input of form run.
type taskRequest struct {
	source       api.Instance
	argv         []string
	exec         execOptions
	memory, disk uint64      // 0 means the default
	pack         cid.Cid     // of --pack
	root         *store.Root // nil means the instance's own pack
}

func newRunCommand(a *app) *cobra.Command {
	var o taskOptions
	c := &cobra.Command{
		Use: "run INSTANCE -- COMMAND [ARG...]", Short: "run a one-off task in a new VM from an instance's pack",
		Long: `Starts a VM from the instance's pack, runs the command instead of the entrypoint, and removes
the VM. form exits with the command's exit code.

The command gets the instance's variables, secrets, user and working folder, and reaches other
instances by the same names. It gets neither the data in the instance's volumes nor its
traffic. The instance may be stopped.

The command runs at most once, and ends when form ends.`,
		Example: `  form run web -- rails console
  form run web --pack . -- rails db:migrate && form ship
  form run web --quiet --timeout 1h -e DAYS=30 -- ./clean-up`,
		Args: argsBetween(2, -1, "an INSTANCE and a COMMAND"),
		RunE: func(cmd *cobra.Command, args []string) error {
			// Without the dashes, form would parse the command's flags, such as -e, as its own.
			if cmd.ArgsLenAtDash() != 1 {
				return usererr.Errorf(api.ExitUsage, "put -- between the instance and the command").
					Hint("form run %s -- %s", args[0], strings.Join(args[1:], " "))
			}
			return a.runTask(cmd.Context(), args[0], args[1:], o)
		},
	}
	f := c.Flags()
	f.StringVar(&o.pack, "pack", "", "use this folder, CID or image, as in form ship (default: the instance's pack)")
	f.StringArrayVarP(&o.env, "env", "e", nil, "set an environment variable: K=V (repeatable)")
	f.StringVar(&o.memory, "memory", "", "memory, such as 2G (default: the instance's, or that of --pack)")
	f.StringVar(&o.disk, "disk", "", "disk size, such as 20G (default: the pack's; at most 5G if the instance has volumes)")
	f.BoolVarP(&o.noTTY, "no-tty", "T", false, "do not allocate a terminal, even if form has one")
	return c
}

func (a *app) runTask(ctx context.Context, name string, argv []string, o taskOptions) (err error) {
	r := taskRequest{argv: argv, exec: execOptions{stdin: true, tty: !o.noTTY && cli.IsTerminal(a.stdin) && cli.IsTerminal(a.stdout)}}
	if r.exec.tty {
		r.exec.env = []string{"TERM=" + cmp.Or(a.getenv("TERM"), "xterm")}
	}
	for _, kv := range o.env {
		if k, _, ok := strings.Cut(kv, "="); !ok || !storerun.IsImageVariable(k) {
			return usererr.Errorf(api.ExitUsage, "--env %.80q is not K=V", k)
		}
		r.exec.env = append(r.exec.env, kv)
	}
	if r.memory, err = parseTaskSize("--memory", o.memory, "M", 128<<20, crdt.MaxMemory); err != nil {
		return err
	}
	if r.disk, err = parseTaskSize("--disk", o.disk, "G", 1<<30, crdt.MaxDisk); err != nil {
		return err
	}
	// Neither a closed terminal nor a closed pipe may end form before it has removed the task.
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}
	return a.withWholeInstance(ctx, name, func(c *client.Client, i api.Instance) (err error) {
		if err := c.RequireOwner(i); err != nil {
			return err
		}
		if task, ok := guest.ParseTask(i.Spec.Env); ok {
			return usererr.Errorf(api.ExitUsage, "%s is a task, not an app's instance", i.Name).Hint("name the instance that it belongs to: %s", task.Source)
		}
		if r.source = i; o.pack != "" {
			if err := a.withStore(ctx, func(s *store.Store) error { return a.pushTaskPack(ctx, s, o.pack, &r) }); err != nil {
				return err
			}
		}
		if err := a.sweepTasks(ctx, c, i.Owner); err != nil && ctx.Err() == nil {
			a.p.Warn("earlier tasks could not be removed: %v", err)
		}
		for range taskReuseTries {
			if err := a.attemptTask(ctx, c, r, true); !errors.Is(err, errTaskContested) {
				return err
			}
		}
		return a.attemptTask(ctx, c, r, false)
	})
}

// parseTaskSize parses a size as in a Formfile: a bare number is in the given unit.
func parseTaskSize(flag, text, unit string, least, most config.Size) (uint64, error) {
	if text == "" {
		return 0, nil
	}
	if _, err := strconv.Atoi(text); err == nil {
		text += unit
	}
	size, err := config.ParseSize(text)
	if err != nil {
		return 0, usererr.Errorf(api.ExitUsage, "%s: %w", flag, err)
	}
	if size < least || size > most {
		return 0, usererr.Errorf(api.ExitUsage, "%s: %s is not between %s and %s", flag, text, least, most)
	}
	return uint64(size), nil
}

// pushTaskPack builds or finds the pack of --pack, and makes a node fetch it.
func (a *app) pushTaskPack(ctx context.Context, s *store.Store, arg string, r *taskRequest) (err error) {
	draft, err := a.draftPack(ctx, s, arg, packer.Request{Name: r.source.Name})
	if err != nil {
		return err
	}
	c, err := a.connect(ctx)
	if err != nil {
		return err
	}
	if r.pack, r.root, err = c.CompletePack(ctx, client.ShipRequest{Draft: draft, Name: r.source.Name, Instance: r.source.ID}); err != nil {
		return err
	}
	if err := a.inheritProject(ctx, c, s, r); err != nil {
		return err
	}
	return c.PushPack(ctx, r.pack)
}

// inheritProject gives the next image of a compose service the names, user and working folder of
// the service. They come from the compose file, so the image alone lacks them.
func (a *app) inheritProject(ctx context.Context, c *client.Client, s *store.Store, r *taskRequest) error {
	if r.root.Run.Image == "" || r.root.Run.Project != "" {
		return nil
	}
	present, err := c.ReadPackRoot(ctx, s, r.source.Pack)
	if err != nil {
		return fmt.Errorf("read the pack of %s: %w", r.source.Name, err)
	}
	if present == nil || present.Run.Project == "" {
		return nil
	}
	next, service := *r.root, present.Run
	next.Run.Project, next.Run.Aliases, next.Run.MemoryBytes = service.Project, service.Aliases, service.MemoryBytes
	next.Run.User, next.Run.Workdir = cmp.Or(service.User, next.Run.User), cmp.Or(service.Workdir, next.Run.Workdir)
	r.root = &next
	r.pack, err = a.packer(s).Sign(ctx, next)
	return err
}

// errTaskContested means that the command has not started, and may be tried in another instance.
var errTaskContested = errors.New("the task's instance was changed before the command started")

// attemptTask gets an instance for the task, runs the command there and releases the instance.
func (a *app) attemptTask(ctx context.Context, c *client.Client, r taskRequest, reuse bool) error {
	t, err := a.signTask(ctx, c, r, reuse)
	if err != nil {
		return client.ExplainSignError("start a task of "+r.source.Name, r.source.Name, err)
	}
	// A submission that returns an error may still have arrived.
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
		defer cancel()
		if err := a.releaseTask(ctx, c, t.spec.ID, t.ID); err != nil {
			a.p.Warn("the task's VM was not removed: %v\nhint: a later form run removes it; to remove it now: form rm %s", err, t.spec.Name)
		}
	}()
	if _, err := c.API().Submit(ctx, t.statements); err != nil {
		if t.reused && ctx.Err() == nil {
			return errors.Join(errTaskContested, err)
		}
		return err
	}
	i, err := a.awaitTask(ctx, c, t)
	if err != nil {
		return err
	}
	r.exec.task, i.Name = t.ID, r.source.Name
	err = a.runExec(ctx, c, i, client.Ref{Slot: -1}, r.argv, r.exec)
	var status usererr.ExitStatus
	if err == nil || errors.As(err, &status) || ctx.Err() != nil {
		return err
	}
	return usererr.Errorf(client.ExitCode(err), "the task of %s did not finish: %w", r.source.Name, err).
		Hint("form does not retry it; before you run it again, check whether it did part of its work")
}

// awaitTask waits until a VM is ready for the command. The instance that it returns has only that
// replica, so that the command is never sent to a second one.
func (a *app) awaitTask(ctx context.Context, c *client.Client, t signedTask) (i api.Instance, err error) {
	progress := a.p.Start("starting " + t.spec.Name)
	defer progress.Done()
	var keeper *client.SecretDelivery
	if t.Secrets > 0 {
		keeper = c.NewSecretDelivery()
	}
	var ready api.Replica
	i, err = c.Wait(ctx, t.spec.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		if now, _ := guest.ParseTask(i.Spec.Env); t.reused && (now.ID != t.ID || i.Generation != t.spec.Generation) {
			return false, errTaskContested
		}
		if _, err := keeper.Update(ctx, i); err != nil {
			return false, err
		}
		for _, r := range i.Replicas {
			if r.Ready && r.Generation >= t.spec.Generation && r.Live != "dead" {
				ready = r
				return true, nil
			}
		}
		reason := cmp.Or(i.Reason, "no node has started it")
		if w.HasFailed(i) || w.Passed(w.Begun, taskStartLimit) {
			return false, usererr.Errorf(api.ExitFailed, "the task's VM did not start, and the command has not run: %s", reason).
				Hint("a task needs free capacity on an up-to-date node; check form node ls, or ask for less with --memory and --disk")
		}
		progress.Title("starting " + t.spec.Name + ": " + reason)
		return false, nil
	})
	i.Replicas = []api.Replica{ready}
	return i, err
}
