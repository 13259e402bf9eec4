// Package guests runs commands in guests, copies files, and reads what only a guest knows.
//
// It reaches a confidential guest only over the owner's stream, which the host cannot read.
package guests

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// ErrPauseExpired means that the app's pause ended before all changes were read.
var ErrPauseExpired = errors.New("reading takes longer than the one minute for which the app may be paused")

// Run runs a maintenance command from package guest in a replica.
func Run(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, req guestwire.ExecRequest, stdin io.Reader, stdout io.Writer) error {
	req.Env, req.Service = append([]string{guestwire.MaintenanceEnv}, req.Env...), i.Service
	body, err := json.Marshal(req)
	if err != nil {
		return err
	}
	return c.TryReplicas(ctx, i, h, func(rep api.Replica) error {
		conn, err := c.Exec(ctx, rep.Node, api.ExecRequest{Instance: i.ID, Slot: rep.Slot, Exec: body})
		if err != nil {
			return err
		}
		var stderr strings.Builder
		code, err := guestwire.RunExec(ctx, conn, guestwire.ExecIO{Stdin: stdin, Stdout: stdout, Stderr: &stderr})
		switch {
		case err != nil:
			return err
		case code == guestwire.ExitChangesBusy:
			return ErrPauseExpired
		case code != 0:
			return fmt.Errorf("in %s/%d: exit code %d: %s", i.Name, rep.Slot, code, strings.TrimSpace(stderr.String()))
		}
		return nil
	})
}

// Read calls use with the output of such a command. On error, the output was incomplete.
func Read(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, req guestwire.ExecRequest, use func(io.Reader) error) error {
	r, w := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		err := Run(ctx, c, i, h, req, nil, w)
		w.CloseWithError(err) // nil means EOF
		ended <- err
	}()
	// The replica's host is not trusted to end the stream.
	err := use(io.LimitReader(r, int64(i.Spec.DiskBytes)+1<<20))
	r.CloseWithError(errors.New("the reader has stopped"))
	if e := <-ended; err == nil || errors.Is(e, ErrPauseExpired) {
		return e
	}
	return err
}

// maxConflictsBytes bounds a guest's answer.
const maxConflictsBytes = 1 << 20

// ReadConflicts returns a sentence for each file of a replica's writable mounts that both the owner
// and the app had changed when the VM started. service is "" unless the VM is shared.
func ReadConflicts(ctx context.Context, c *client.Client, id, service string, slot int) (lines []string, err error) {
	i, err := c.API().Instance(ctx, id)
	if err != nil {
		return nil, err
	}
	err = Read(ctx, c, appinfo.AsService(i, service), client.Ref{Text: i.Name, Name: i.Name, Slot: slot},
		guestwire.ExecRequest{Argv: guestwire.ReadConflictsCommand()}, func(r io.Reader) error {
			text, err := io.ReadAll(io.LimitReader(r, maxConflictsBytes))
			for line := range strings.Lines(string(text)) {
				lines = append(lines, strings.Join(strings.FieldsFunc(line, func(r rune) bool { return !unicode.IsPrint(r) }), " "))
			}
			return err
		})
	return lines, err
}

// Command is a program to run in a guest, with its input and output.
type Command struct {
	guestwire.ExecRequest
	IO guestwire.ExecIO
	// Attach may be nil. It is called once the guest is reached, for example to put a terminal into
	// raw mode. The function that it returns is called when the command has ended.
	Attach func(*guestwire.ExecIO) (detach func(), err error)
}

// ExitNoProgram is a shell's exit code for an unknown program.
const ExitNoProgram = 127

// RunCommand runs a command in the first replica that answers, and returns its exit code.
func RunCommand(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, cmd Command) (exit int, err error) {
	exit, err = TryCommand(ctx, c, i, h, cmd)
	if codes.Of(err) == codes.NoProgram {
		err = usererr.Errorf(ExitNoProgram, "there is no program %q in %s", cmd.Argv[0], i.Name).
			Hint("to run a shell command: {form exec %s -- sh -c '…'}", i.Name).
			Hint("to add the program, use INSTALL in the Formfile, or install it by hand: {form ssh root@%s}", i.Name)
	}
	return exit, err
}

// TryCommand is RunCommand for a caller that explains a missing program itself.
func TryCommand(ctx context.Context, c *client.Client, i api.Instance, h client.Ref, cmd Command) (exit int, err error) {
	if len(cmd.Argv) == 0 {
		return 0, NoCommandError()
	}
	cmd.User, cmd.Codes, cmd.Service = cmp.Or(cmd.User, h.User), true, ChooseService(i).Service
	body, err := json.Marshal(cmd.ExecRequest)
	if err != nil {
		return 0, fmt.Errorf("exec: %w", err)
	}
	err = c.TryReplicas(ctx, i, h, func(r api.Replica) error {
		conn, err := c.Exec(ctx, r.Node, api.ExecRequest{Instance: i.ID, Slot: r.Slot, Exec: body})
		if err != nil {
			return err
		}
		if cmd.Attach != nil {
			detach, err := cmd.Attach(&cmd.IO)
			if err != nil {
				return errors.Join(err, conn.Close())
			}
			defer detach()
		}
		exit, err = guestwire.RunExec(ctx, conn, cmd.IO)
		return err
	})
	return exit, err
}

// NoCommandError refuses a request without a command.
func NoCommandError() error { return usererr.Errorf(api.ExitUsage, "the request names no command") }
