package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/diskcheck"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// upload sends the disk to the replica's node.
func (j *restoreJob) upload(ctx context.Context, req api.VolumesRequest) error {
	step := progress.Start(ctx, client.KindRestore, fmt.Sprintf("writing the data of %s/%d", j.inst.Name, j.plan.Slot))
	defer step.Done()
	req.Instance, req.Slot = j.inst.ID, j.plan.Slot
	to, err := j.Volumes(ctx, j.host.Node, req)
	if err != nil {
		return err
	}
	defer to.Close() // the node's reply confirms the upload
	stop := context.AfterFunc(ctx, func() { to.Close() })
	defer stop()
	sent := make(chan error, 1)
	go func() {
		// The node acts as soon as it has the whole disk. So its last byte waits until the source has
		// proved complete.
		all := &lastByteKeeper{to: to}
		err := j.writeCheckedDisks(all, req.Disk != nil)
		if err == nil {
			_, all.err = to.Write(all.last)
		}
		if w, ok := to.(interface{ CloseWrite() error }); ok && err == nil && all.err == nil {
			all.err = w.CloseWrite()
		}
		if all.err != nil {
			err = nil // the node's reply has the reason
		} else if err != nil {
			to.Close() // the node must not wait for the rest
		}
		sent <- err
	}()
	var reply api.VolumesReply
	if err = api.ReadHeader(to, &reply); err == nil { // the node may reply before everything is sent
		err = reply.Err()
	}
	if err != nil {
		to.Close()
	}
	err = cmp.Or(<-sent, err)
	if errors.Is(err, io.EOF) && !errors.Is(err, backup.ErrDamaged) {
		return usererr.Errorf(api.ExitUnreachable, "the connection to a node ended during the transfer")
	}
	return err
}

// lastByteKeeper passes on all but the last byte that was written.
type lastByteKeeper struct {
	to   io.Writer
	last []byte
	err  error // of to
}

func (k *lastByteKeeper) Write(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	all := append(k.last, p...)
	if _, k.err = k.to.Write(all[:len(all)-1]); k.err != nil {
		return 0, k.err
	}
	k.last = append(all[:0], p[len(p)-1])
	return len(p), nil
}

func (j *restoreJob) explainUnchanged(ctx context.Context, err error) error {
	name := j.inst.Name
	if ctx.Err() != nil {
		return fmt.Errorf("the restore of %s was not finished: %w", name, ctx.Err())
	}
	e := usererr.Errorf(client.ExitCode(err), "the data of %s is unchanged: %w", name, err)
	switch {
	case errors.Is(err, backup.ErrDamaged):
		e.Code = api.ExitUsage
		return e.Hint("the backup may be truncated; check its size, or use another one")
	case errors.Is(err, diskcheck.ErrUnusable):
		e.Code = api.ExitUsage
		if j.plan.Replaces {
			return e.Hint("use another backup")
		}
		return e.Hint("delete the instance, which has no data, and use another backup: {form rm %s}", name)
	case e.Code == api.ExitNotFound: // the node has no VM for the replica yet
		return e.Hint("run the command again once the replica has started; to see what it waits for: {form explain %s}", name)
	case e.Code == api.ExitUnreachable:
		return e.Hint("run the same command again")
	}
	e.Hint("if the data is larger than the instance, enlarge it with {form ship} and a larger DISK or VOLUME, and run the command again; to see its sizes: {form disk ls %s}", name)
	if j.plan.Replaces {
		e.Hint("or restore into a new instance, with --name")
	}
	return e
}
