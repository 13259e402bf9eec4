package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/term"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/guestwire"
)

type execOptions struct {
	tty     bool
	stdin   bool
	user    string
	workdir string
	env     []string
	// offersStdin passes piped input on only if the command reads it.
	offersStdin bool
}

func newExecCommand(a *app) *cobra.Command {
	var o execOptions
	var words []string // the instance and the command
	noTTY := false
	c := &cobra.Command{
		Use: "exec [USER@]INSTANCE[/N] -- COMMAND [ARG...]", Short: "run a command in an instance",
		Long: `Runs a command in one replica, without SSH, and exits with the command's exit code. It runs
as root unless you name a user. Root, users with sudo and the app's own user get the app's
environment, including its secrets.

In a container image, the command runs as the image's user and in its working directory, as
with docker exec. Common tools that the image lacks, such as sh and ls, are provided.

Piped input goes to the command if the command reads it, however late the input starts.
So a command that reads nothing leaves a shell loop's input alone. -i and -T always pass the
input on, and -i=false never does.`,
		Example: `  form exec hello-server -- uname -a
  form exec -it hello-server/1 -- bash
  form exec -T db -- psql <dump.sql`,
		Args: func(cmd *cobra.Command, args []string) (err error) {
			if words, err = parseFlagsAfterInstance(cmd, args); err != nil {
				return err
			}
			return argsBetween(2, -1, "an INSTANCE and a COMMAND", "for a shell: form shell INSTANCE")(cmd, words)
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if noTTY && o.tty {
				return usererr.Errorf(api.ExitUsage, "-t asks for a terminal, and -T for none").Hint("omit one of them")
			}
			undecided := !cmd.Flags().Changed("interactive") && !o.tty
			o.stdin, o.offersStdin = o.stdin || undecided && noTTY, undecided && !noTTY
			return a.runExec(cmd.Context(), words[0], words[1:], o)
		},
	}
	f := c.Flags()
	f.SetInterspersed(false)
	f.BoolVarP(&o.tty, "tty", "t", false, "allocate a terminal")
	f.BoolVarP(&noTTY, "no-tty", "T", false, "pass standard input to the command without a terminal, as docker compose exec -T does")
	f.BoolVarP(&o.stdin, "interactive", "i", false, "pass standard input to the command")
	f.StringVarP(&o.user, "user", "u", "", "run as this user")
	f.StringVarP(&o.workdir, "workdir", "w", "", "run in this folder")
	f.StringArrayVarP(&o.env, "env", "e", nil, "set an environment variable: K=V (repeatable)")
	return c
}

// parseFlagsAfterInstance reads the flags between the instance and the command, and returns args without them.
// Flags after the command's name belong to the command.
func parseFlagsAfterInstance(cmd *cobra.Command, args []string) ([]string, error) {
	if len(args) < 2 || args[1] == "--" || !strings.HasPrefix(args[1], "-") || cmd.ArgsLenAtDash() == 0 {
		return args, nil
	}
	if err := cmd.Flags().Parse(args[1:]); err != nil {
		return nil, cmd.FlagErrorFunc()(cmd, err)
	}
	if cmd.Flags().Changed("help") {
		return nil, pflag.ErrHelp
	}
	return append([]string{args[0]}, cmd.Flags().Args()...), nil
}

func newShellCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "shell [USER@]INSTANCE[/N]", Short: "open a shell in an instance",
		Long: `Runs bash, or else sh, as form exec does. Without a terminal, the shell reads its commands from
standard input.`,
		Args: argsBetween(1, 1, "one INSTANCE", "to run one command: form exec INSTANCE -- COMMAND"),
		RunE: func(cmd *cobra.Command, args []string) error {
			shell := []string{"sh", "-c", "command -v bash >/dev/null && exec bash; exec sh"}
			return a.runExec(cmd.Context(), args[0], shell, execOptions{stdin: true, tty: cli.IsTerminal(a.stdin)})
		},
	}
}

func (a *app) runExec(ctx context.Context, instance string, argv []string, o execOptions) error {
	return a.withInstance(ctx, instance, func(c *client.Client, i api.Instance, h client.Ref) error {
		if err := c.RequireOwner(i); err != nil {
			return err
		}
		command, err := a.makeCommand(argv, o)
		if err != nil {
			return err
		}
		if o.offersStdin {
			return exitWith(a.runWithPipedInput(ctx, c, i, h, command))
		}
		return exitWith(guests.RunCommand(ctx, c, i, h, command))
	})
}

// runWithPipedInput runs a command for which no flag says whether it gets standard input.
func (a *app) runWithPipedInput(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, command guests.Command) (int, error) {
	in := findPipedInput(a.stdin, func() {
		a.p.Note("no input has arrived for %s; a command that reads keeps waiting for it, unless you use -i=false", inputPatience)
	})
	if in == nil {
		return guests.RunCommand(ctx, c, i, h, command)
	}
	command.OfferStdin, command.IO.Offer = true, in
	code, err := guests.RunCommand(ctx, c, i, h, command)
	if err == nil && in.wasIgnored() {
		return 0, usererr.Errorf(cmp.Or(code, api.ExitFailed), "the command ran without the piped input").
			Hint("-i passes the input on, and -i=false passes none")
	}
	return code, err
}

// makeCommand connects a command for a guest to this process's input and output.
func (a *app) makeCommand(argv []string, o execOptions) (c guests.Command, err error) {
	if argv[0] == "--" && len(argv) > 1 {
		argv = argv[1:]
	}
	c.ExecRequest = guestwire.ExecRequest{Argv: argv, Env: o.env, User: o.user, Workdir: o.workdir, TTY: o.tty}
	for _, kv := range o.env {
		if k, _, ok := strings.Cut(kv, "="); !ok || k == "" {
			return c, usererr.Errorf(api.ExitUsage, "--env %q is not K=V", kv)
		}
	}
	c.IO = guestwire.ExecIO{Stdout: a.stdout, Stderr: a.stderr}
	if o.stdin || o.tty {
		c.IO.Stdin = a.stdin
	}
	if !o.tty {
		return c, nil
	}
	terminal, ok := a.stdin.(*os.File)
	if !ok || !cli.IsTerminal(terminal) {
		return c, usererr.Errorf(api.ExitUsage, "--tty: standard input is not a terminal")
	}
	if w, ht, err := term.GetSize(int(terminal.Fd())); err == nil {
		c.Size = guestwire.WindowSize{Rows: uint16(ht), Cols: uint16(w)}
	}
	c.Attach = func(stdio *guestwire.ExecIO) (func(), error) {
		restore, err := rawTerminal(terminal)
		if err != nil {
			return nil, err
		}
		sizes, stop := windowSizes(terminal)
		stdio.Resize = sizes
		return func() { stop(); restore() }, nil
	}
	return c, nil
}

// exitWith passes on the exit code of a command in a guest.
func exitWith(code int, err error) error {
	if err == nil && code != 0 {
		return usererr.ExitStatus(code)
	}
	return err
}

// rawTerminal puts f into raw mode until restore is called.
func rawTerminal(f *os.File) (restore func(), err error) {
	state, err := term.MakeRaw(int(f.Fd()))
	if err != nil {
		return nil, fmt.Errorf("terminal: %w", err)
	}
	return func() {
		// If the terminal is gone, there is nothing to restore.
		_ = term.Restore(int(f.Fd()), state)
	}, nil
}
