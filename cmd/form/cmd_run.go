package main

import (
	"cmp"
	"context"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/tasks"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	storerun "github.com/formthefog/formation/store/run"
)

// taskDeletions is a variable so that tests can lower it.
var taskDeletions = tasks.MaxDeletions

type taskOptions struct {
	pack, memory, disk string
	env                []string
	on                 client.Hosts
	noTTY              bool
}

func newRunCommand(a *app) *cobra.Command {
	var o taskOptions
	c := &cobra.Command{
		Use: "run INSTANCE -- COMMAND [ARG...]", Short: "run a one-off task in a new VM from an instance's pack",
		Long: `Starts a VM from the instance's pack, runs the command instead of the entrypoint, and removes
the VM. form exits with the command's exit code.

The command gets the instance's variables, secrets, user and working folder, and reaches other
instances by the same names. It gets none of the instance's traffic, and does not see its
volumes: use form exec for that data. The instance may be stopped.

The command runs at most once, and ends when form ends.`,
		Example: `  form run web -- rails console
  form run web --pack . -- rails db:migrate && form ship
  form run web --quiet --timeout 1h -e DAYS=30 -- ./clean-up`,
		Args: argsBetween(2, -1, "an INSTANCE and a COMMAND", hintShipImage),
		RunE: func(cmd *cobra.Command, args []string) error {
			// Without the dashes, form would parse the command's flags, such as -e, as its own.
			if cmd.ArgsLenAtDash() != 1 {
				return usererr.Errorf(api.ExitUsage, "put -- between the instance and the command").
					Hint("{form run %s -- %s}", args[0], args[1:])
			}
			return a.runTask(cmd.Context(), args[0], args[1:], o)
		},
	}
	f := c.Flags()
	f.StringVar(&o.pack, "pack", "", "use this folder, CID or image, as in form ship (default: the instance's pack)")
	f.StringArrayVarP(&o.env, "env", "e", nil, "set an environment variable: K=V (repeatable)")
	f.StringVar(&o.memory, "memory", "", "memory, such as 2G (default: the instance's, or that of --pack)")
	f.StringVar(&o.disk, "disk", "", "disk size, such as 20G (default: the pack's; at most 5G if the instance has volumes)")
	(*hostsFlag)(&o.on).addFlag(f, "; they get the secrets (default: the instance's)")
	f.BoolVarP(&o.noTTY, "no-tty", "T", false, "do not allocate a terminal, even if form has one")
	return c
}

func (a *app) runTask(ctx context.Context, name string, argv []string, o taskOptions) (err error) {
	r := tasks.Request{MaxDeletions: taskDeletions, On: o.on}
	run := execOptions{stdin: true, tty: !o.noTTY && cli.IsTerminal(a.stdin) && cli.IsTerminal(a.stdout)}
	if run.tty {
		run.env = []string{"TERM=" + cmp.Or(a.getenv("TERM"), "xterm")}
	}
	for _, kv := range o.env {
		if k, _, ok := strings.Cut(kv, "="); !ok || !storerun.IsImageVariable(k) {
			return usererr.Errorf(api.ExitUsage, "--env %.80q is not K=V", k)
		}
		run.env = append(run.env, kv)
	}
	if r.Memory, err = parseTaskSize("--memory", o.memory, "M", 128<<20, appspec.MaxMemory); err != nil {
		return err
	}
	if r.Disk, err = parseTaskSize("--disk", o.disk, "G", 1<<30, appspec.MaxDisk); err != nil {
		return err
	}
	if r.Command, err = a.makeCommand(argv, run); err != nil {
		return err
	}
	if o.pack != "" {
		build, err := a.completeRequest(packer.Request{}, o.pack)
		if err != nil {
			return err
		}
		r.Pack = &build
	}
	// Neither a closed terminal nor a closed pipe may end form before it has removed the task.
	pipe := make(chan os.Signal, 1)
	signal.Notify(pipe, syscall.SIGPIPE)
	defer signal.Stop(pipe)
	ctx, stop := cancelOnHangUp(ctx)
	defer stop()
	return a.withWholeInstance(ctx, name, func(c *client.Client, i api.Instance) error {
		r.Instance = i
		return exitWith(tasks.Run(ctx, c, r))
	})
}

// parseTaskSize parses a size as in a Formfile: a bare number is in the given unit.
func parseTaskSize(flag, text, unit string, least, most uint64) (uint64, error) {
	if text == "" {
		return 0, nil
	}
	if _, err := strconv.Atoi(text); err == nil {
		text += unit
	}
	size, err := phrase.ParseBytes(phrase.InFormfileSyntax(text))
	if err != nil {
		return 0, usererr.Errorf(api.ExitUsage, "%s: %w", flag, err)
	}
	if size < least || size > most {
		return 0, usererr.Errorf(api.ExitUsage, "%s: %s is not between %s and %s", flag, text, phrase.ExactSize(least), phrase.ExactSize(most))
	}
	return size, nil
}
