package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/store"
)

// requireOneReplica fails if the instance has several replicas and h names none. Their files may
// differ, so form must not guess.
func requireOneReplica(i api.Instance, h instanceRef, verb string) error {
	if h.slot >= 0 || i.Desired.Replicas < 2 {
		return nil
	}
	return usererr.Errorf(api.ExitUsage, "%s has %d replicas; name one of them", i.Name, i.Desired.Replicas).
		Hint("form %s %s/0", verb, i.Name)
}

// ensurePack returns a pack's root, after fetching whatever s lacks of the pack.
func (a *app) ensurePack(ctx context.Context, c *swarm.Conn, s *store.Store, id cid.Cid) (*store.Root, error) {
	if ok, err := s.Complete(ctx, id); err != nil && !errors.Is(err, store.ErrNotFound) {
		return nil, err
	} else if !ok {
		if err := a.fetchPack(ctx, c, s, id); err != nil {
			return nil, err
		}
	}
	root, err := s.Pack(ctx, id)
	if err != nil {
		return nil, fmt.Errorf("pack %s: %w", id, err)
	}
	return root, nil
}

// errPauseExpired means that the app's pause ended before all changes were read.
var errPauseExpired = errors.New("reading takes longer than the one minute for which the app may be paused")

// runInGuest runs a maintenance command from package guest in a replica.
func (a *app) runInGuest(ctx context.Context, c *swarm.Conn, i api.Instance, h instanceRef, req guest.ExecRequest, stdin io.Reader, stdout io.Writer) error {
	req.Env = append([]string{guest.MaintenanceEnv}, req.Env...)
	body, err := json.Marshal(req)
	if err != nil {
		return err
	}
	return a.tryReplicas(i, h, func(rep api.Replica) error {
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
			return errPauseExpired
		case code != 0:
			return fmt.Errorf("in %s/%d: exit code %d: %s", i.Name, rep.Slot, code, strings.TrimSpace(stderr.String()))
		}
		return nil
	})
}

// readGuest calls use with the output of such a command. On error, the output was incomplete.
func (a *app) readGuest(ctx context.Context, c *swarm.Conn, i api.Instance, h instanceRef, req guest.ExecRequest, use func(io.Reader) error) error {
	r, w := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		err := a.runInGuest(ctx, c, i, h, req, nil, w)
		w.CloseWithError(err) // nil means EOF
		ended <- err
	}()
	// The replica's host is not trusted to end the stream.
	err := use(io.LimitReader(r, int64(i.Spec.DiskBytes)+1<<20))
	r.CloseWithError(errors.New("the reader has stopped"))
	if e := <-ended; err == nil || errors.Is(e, errPauseExpired) {
		return e
	}
	return err
}
