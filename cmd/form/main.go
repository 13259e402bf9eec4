// Command form is the owner's command-line tool. It builds packs, ships them to a swarm and manages
// the instances there.
//
// Exit codes: 0 done, 1 failed, 2 usage or invalid input, 3 not found, 4 daemon or peer
// unreachable, 5 not allowed, 6 timed out. `form ssh`, `form run` and `form exec` exit with
// the code of the command that they ran.
//
// Each command is in a file named cmd_VERB.go. Files without that prefix hold shared code.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/internal/tools"
)

func main() {
	packer.SandboxMain()
	if err := tools.AddSbinToPath(); err != nil {
		fmt.Fprintln(os.Stderr, "form: PATH:", err)
	}
	os.Exit(run(os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// cancelOnHangUp lets a command clean up when its terminal closes, unless it runs under nohup.
func cancelOnHangUp(ctx context.Context) (context.Context, context.CancelFunc) {
	if signal.Ignored(syscall.SIGHUP) {
		return ctx, func() {}
	}
	return signal.NotifyContext(ctx, syscall.SIGHUP)
}

// run executes a command line and returns the exit code.
func run(args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	// The first signal restores the default handler, so a second one ends form at once.
	context.AfterFunc(ctx, stop)
	return runUntilInterrupted(ctx, args, stdin, stdout, stderr)
}

func runUntilInterrupted(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	a := &app{
		p: cli.NewPrinter(stdout, stderr), stdin: stdin, stdout: stdout, stderr: stderr,
		getenv: os.Getenv, args: args,
	}
	a.getenv = a.withAIAgentKit(a.getenv)
	root := newRootCommand(a)
	root.SetArgs(respellBackup(args))
	root.SetIn(stdin)
	root.SetOut(stdout)
	root.SetErr(stderr)
	cmd, err := root.ExecuteContextC(progress.WithObserver(ctx, a.p.Observe))
	if a.client != nil {
		if ctx.Err() != nil {
			err = explainInterrupt(cmd, a.client.ListSigned(), err)
		}
		closeKeepingError(a.client, &err)
	}
	a.command = cmd.CommandPath()
	return a.reportError(err)
}
