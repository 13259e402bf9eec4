package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/fogvm/guest"
)

const (
	exitNoProgram = 127                 // a shell's exit code for an unknown program
	notInPath     = "not found in PATH" // part of the agent's error, in every version
)

type execOptions struct {
	tty     bool
	stdin   bool
	user    string
	workdir string
	env     []string
	task    string // the task's ID, for form run
}

func newManageExecCommand(a *app) *cobra.Command {
	var o execOptions
	c := &cobra.Command{
		Use: "exec [USER@]INSTANCE[/N] -- COMMAND [ARG...]", Short: "run a command in an instance",
		Long: `Runs a command in one replica, without SSH, and exits with the command's exit code. It runs
as root unless you name a user. Root, users with sudo and the app's own user get the app's
environment, including its secrets.

In a container image, the command runs as the image's user and in its working directory, as
with docker exec. Common tools that the image lacks, such as sh and ls, are provided.`,
		Example: `  form manage exec hello-server -- uname -a
  form manage exec -it hello-server/1 -- bash`,
		Args: argsBetween(2, -1, "an INSTANCE and a COMMAND"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withInstance(cmd.Context(), args[0], func(c *client.Client, i api.Instance, h client.Ref) error {
				if err := c.RequireOwner(i); err != nil {
					return err
				}
				return a.runExec(cmd.Context(), c, i, h, args[1:], o)
			})
		},
	}
	f := c.Flags()
	f.SetInterspersed(false)
	f.BoolVarP(&o.tty, "tty", "t", false, "allocate a terminal")
	f.BoolVarP(&o.stdin, "interactive", "i", false, "pass standard input to the command")
	f.StringVarP(&o.user, "user", "u", "", "run as this user")
	f.StringVarP(&o.workdir, "workdir", "w", "", "run in this folder")
	f.StringArrayVarP(&o.env, "env", "e", nil, "set an environment variable: K=V (repeatable)")
	return c
}

func (a *app) runExec(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, argv []string, o execOptions) error {
	if argv[0] == "--" && len(argv) > 1 {
		argv = argv[1:]
	}
	r := guest.ExecRequest{Argv: argv, Env: o.env, User: cmp.Or(o.user, h.User), Workdir: o.workdir, Task: o.task}
	for _, kv := range o.env {
		if k, _, ok := strings.Cut(kv, "="); !ok || k == "" {
			return usererr.Errorf(api.ExitUsage, "--env %q is not K=V", kv)
		}
	}
	var terminal *os.File
	if o.tty {
		f, ok := a.stdin.(*os.File)
		if !ok || !cli.IsTerminal(f) {
			return usererr.Errorf(api.ExitUsage, "--tty: standard input is not a terminal")
		}
		terminal = f
		r.TTY = true
		if w, ht, err := term.GetSize(int(f.Fd())); err == nil {
			r.Size = guest.WindowSize{Rows: uint16(ht), Cols: uint16(w)}
		}
	}
	body, err := json.Marshal(r)
	if err != nil {
		return fmt.Errorf("exec: %w", err)
	}
	stdio := guest.ExecIO{Stdout: a.stdout, Stderr: a.stderr}
	if o.stdin || o.tty {
		stdio.Stdin = a.stdin
	}
	return c.TryReplicas(ctx, i, h, func(rep api.Replica) error {
		conn, err := c.Exec(ctx, rep.Node, api.ExecRequest{Instance: i.ID, Slot: rep.Slot, Exec: body})
		if err != nil {
			return err
		}
		restore, err := rawTerminal(terminal)
		if err != nil {
			return err
		}
		defer restore()
		if terminal != nil {
			sizes, stop := windowSizes(terminal)
			defer stop()
			stdio.Resize = sizes
		}
		code, err := guest.RunExec(ctx, conn, stdio)
		if err != nil && o.task != "" && strings.Contains(err.Error(), notInPath) {
			a.p.Fail(fmt.Sprintf("there is no program %q in the pack", argv[0]), []string{fmt.Sprintf("to run a shell command: form run %s -- sh -c '…'", i.Name)})
			return usererr.ExitStatus(exitNoProgram)
		}
		if err != nil && strings.Contains(err.Error(), notInPath) {
			a.p.Fail(fmt.Sprintf("there is no program %q in %s", argv[0], i.Name), []string{
				fmt.Sprintf("to run a shell command: form manage exec %s -- sh -c '…'", i.Name),
				fmt.Sprintf("to add the program, use INSTALL in the Formfile, or install it by hand: form ssh root@%s", i.Name)})
			return usererr.ExitStatus(exitNoProgram)
		}
		if err != nil {
			return err
		}
		if code != 0 {
			return usererr.ExitStatus(code)
		}
		return nil
	})
}

// rawTerminal puts f into raw mode until restore is called. f may be nil.
func rawTerminal(f *os.File) (restore func(), err error) {
	if f == nil {
		return func() {}, nil
	}
	state, err := term.MakeRaw(int(f.Fd()))
	if err != nil {
		return nil, fmt.Errorf("terminal: %w", err)
	}
	return func() {
		// If the terminal is gone, there is nothing to restore.
		_ = term.Restore(int(f.Fd()), state)
	}, nil
}
