package checkpoints

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
)

// A node without plan.FeatureOrders restores a checkpoint by a note, which applies to the next restart that the
// owner signs. The note expires, stays behind in a move, and has no ID to confirm.

// leaveNote asks an older node to restore a checkpoint.
func (o *dataOrder) leaveNote(ctx context.Context, q *checkpointReturn) (err error) {
	if q.had, err = FindNamed(ctx, o.c, o.inst, q.replica, beforePrefix); err != nil && !errors.Is(err, client.ErrOutdated) {
		return err
	}
	return Request(ctx, o.c, o.inst, q.replica, api.CheckpointRequest{Verb: api.CheckpointReturn, Name: q.checkpoint, Disk: q.disk})
}

// signWithNotes is bindAndSign for older nodes. Unless the change is signed, it cancels the notes, because a later
// restart would bring the old data back.
func (o *dataOrder) signWithNotes(ctx context.Context, sign signOrder) error {
	_, before, err := o.c.LoadSpec(ctx, o.inst)
	if err != nil {
		return err
	}
	noteCtx, cancel := client.Uninterruptible(ctx)
	defer cancel()
	noted := 0 // another restore may be under way in the others
	for err == nil && noted < len(o.returns) {
		if err = o.leaveNote(noteCtx, &o.returns[noted]); err == nil {
			noted++
		}
	}
	if err == nil {
		err = sign(o.allowOlderDisks)
	}
	if err == nil {
		return nil
	}
	ctx, cancel = client.Uninterruptible(ctx)
	defer cancel()
	if _, now, loadErr := o.c.LoadSpec(ctx, o.inst); loadErr == nil && noted == len(o.returns) && now.ReleaseID() != before.ReleaseID() {
		return err // it arose after the signing
	}
	for _, q := range o.returns[:noted] {
		err = errors.Join(err, Request(ctx, o.c, o.inst, q.replica, api.CheckpointRequest{Verb: api.CheckpointReturn}))
	}
	return err
}

// warnNotesExpire tells how a stopped instance gets its data from older nodes.
func (o *dataOrder) warnNotesExpire(ctx context.Context) {
	for _, q := range o.returns {
		progress.Warn(ctx, client.KindDisk, "%s is stopped, and on older nodes its volumes go back only if it starts within five minutes: {form start %[1]s}\n"+
			"hint: after that, start it with: {form checkpoint restore %[1]s/%d %s}", o.inst.Name, q.replica.Slot, q.checkpoint)
	}
}

// inferReturn takes a new checkpoint of replaced content as proof that an older node has obeyed its note. After a
// move it proves nothing: a standby may have got it without the restored data.
func (q *checkpointReturn) inferReturn(now api.Replica, disks []api.Disk) {
	for _, d := range disks {
		isNew := !slices.ContainsFunc(q.had, func(old api.Disk) bool { return old.Name == d.Name })
		if isNew && now.Node == q.replica.Node && d.State == api.DiskCheckpoint && strings.HasPrefix(d.Name, beforePrefix) && !strings.HasPrefix(d.Name, TakeoverPrefix) {
			q.isDone, q.replaced = true, d.Name
		}
	}
}
