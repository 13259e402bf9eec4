package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/fogvm/guest"
)

// ErrPauseExpired means that the app's pause ended before all changes were read.
var ErrPauseExpired = errors.New("reading takes longer than the one minute for which the app may be paused")

// RunInGuest runs a maintenance command from package guest in a replica.
func (c *Client) RunInGuest(ctx context.Context, i api.Instance, h Ref, req guest.ExecRequest, stdin io.Reader, stdout io.Writer) error {
	req.Env = append([]string{guest.MaintenanceEnv}, req.Env...)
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
		code, err := guest.RunExec(ctx, conn, guest.ExecIO{Stdin: stdin, Stdout: stdout, Stderr: &stderr})
		switch {
		case err != nil:
			return err
		case code == guest.ExitChangesBusy:
			return ErrPauseExpired
		case code != 0:
			return fmt.Errorf("in %s/%d: exit code %d: %s", i.Name, rep.Slot, code, strings.TrimSpace(stderr.String()))
		}
		return nil
	})
}

// ReadGuest calls use with the output of such a command. On error, the output was incomplete.
func (c *Client) ReadGuest(ctx context.Context, i api.Instance, h Ref, req guest.ExecRequest, use func(io.Reader) error) error {
	r, w := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		err := c.RunInGuest(ctx, i, h, req, nil, w)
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
