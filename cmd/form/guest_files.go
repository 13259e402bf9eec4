package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/store"
)

// oneReplica refuses an instance of several replicas without the number of one: the
// others may have other files, so it must not be a guess.
func oneReplica(i api.Instance, h host, verb string) error {
	if h.slot >= 0 || i.Desired.Replicas < 2 {
		return nil
	}
	return cli.Errorf(api.ExitUsage, "%s has %d replicas; name the one that you mean", i.Name, i.Desired.Replicas).
		Hint("form %s %s/0", verb, i.Name)
}

// localPack is a pack in this user's store, fetched if it is not there yet.
func (a *app) localPack(ctx context.Context, c *swarm.Conn, s *store.Store, id cid.Cid) (*store.Root, error) {
	if ok, err := s.Complete(ctx, id); err != nil && !errors.Is(err, store.ErrNotFound) {
		return nil, err
	} else if !ok {
		if err := a.fetch(ctx, c, s, id); err != nil {
			return nil, err
		}
	}
	root, err := s.Pack(ctx, id)
	if err != nil {
		return nil, fmt.Errorf("pack %s: %w", id, err)
	}
	return root, nil
}

// errBusy: a guest's programs had waited for a minute, and not all was read.
var errBusy = errors.New("it takes longer to read than the minute for which the programs may wait")

// runInGuest runs a command of package guest in a replica.
func (a *app) runInGuest(ctx context.Context, c *swarm.Conn, i api.Instance, h host, req guest.ExecRequest, stdin io.Reader, stdout io.Writer) error {
	req.Env = append([]string{guest.Maintenance}, req.Env...)
	body, err := json.Marshal(req)
	if err != nil {
		return err
	}
	return a.onReplica(i, h, func(rep api.Replica) error {
		conn, err := c.Exec(ctx, rep.Node, api.ExecRequest{Instance: i.ID, Slot: rep.Slot, Exec: body})
		if err != nil {
			return err
		}
		var said strings.Builder
		code, err := guest.RunExec(ctx, conn, guest.ExecIO{Stdin: stdin, Stdout: stdout, Stderr: &said})
		switch {
		case err != nil:
			return err
		case code == guest.ChangesBusy:
			return errBusy
		case code != 0:
			return fmt.Errorf("in %s/%d: exit code %d: %s", i.Name, rep.Slot, code, strings.TrimSpace(said.String()))
		}
		return nil
	})
}

// readGuest gives use what such a command prints. An error means that it was not all.
func (a *app) readGuest(ctx context.Context, c *swarm.Conn, i api.Instance, h host, req guest.ExecRequest, use func(io.Reader) error) error {
	r, w := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		err := a.runInGuest(ctx, c, i, h, req, nil, w)
		w.CloseWithError(err) // nil: the end of the stream
		ended <- err
	}()
	// The host of the replica could go on for ever.
	err := use(io.LimitReader(r, int64(i.Spec.DiskBytes)+1<<20))
	r.CloseWithError(errors.New("nobody reads it any more"))
	if e := <-ended; err == nil || errors.Is(e, errBusy) {
		return e
	}
	return err
}
