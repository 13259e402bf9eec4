package client

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// The client leads a restore step by step if the node is too old to carry it out, or if the backup
// has files that a guest must unpack. A new instance then waits for its data by three variables of
// its environment, which every version of formd obeys.

var volumesVariables = []string{guest.VolumesVariable, guest.VolumesCommand, guest.VolumesSource}

func (j *restoreJob) waitingVariables() Edits {
	e := Edits{Set: map[string]string{guest.VolumesVariable: guest.VolumesAwaited, guest.VolumesCommand: j.entry.Command}, Drop: volumesVariables}
	if j.plan.deleted != nil {
		e.Set[guest.VolumesSource] = j.entry.ID
	}
	return e
}

func waitsByVariables(s crdt.Spec) bool {
	return s.Env[guest.VolumesVariable] == guest.VolumesAwaited && s.Env[guest.VolumesCommand] != ""
}

// restoredPrefix starts the name of each checkpoint that is made from a backup.
const restoredPrefix = "restored-"

// restoreStepByStep gives the node the data for the replica's next start, and signs a restart.
func (j *restoreJob) restoreStepByStep(ctx context.Context) (err error) {
	var next, drop api.CheckpointRequest
	switch p := j.plan; {
	case p.deleted != nil:
		next = api.CheckpointRequest{Verb: api.CheckpointInherit, Name: p.deleted.ID}
	case p.files != nil:
		err = j.sendFiles(ctx)
	default:
		name := restoredPrefix + j.entry.ID
		next, drop = api.CheckpointRequest{Verb: api.CheckpointReturn, Name: name}, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: name}
		if err = j.dropRestored(ctx); err == nil {
			err = j.upload(ctx, api.VolumesRequest{Checkpoint: name, Receive: true, Why: "form restore"})
		}
	}
	if err == nil && !j.plan.Replaces {
		err = j.checkStillPending(ctx)
	}
	if err = cmp.Or(err, ctx.Err()); err != nil {
		return j.explainUnchanged(ctx, err)
	}
	if err := j.checkStaying(ctx, j.inst.ID, j.host); err != nil {
		return err
	}
	request := func(ctx context.Context, r api.CheckpointRequest) error {
		if r.Verb == "" {
			return nil
		}
		return j.RequestCheckpoint(ctx, j.inst, j.host, r)
	}
	signCtx, cancel := uninterruptible(ctx)
	defer cancel()
	if err := request(signCtx, next); err != nil {
		return j.explainUnchanged(signCtx, errors.Join(err, request(signCtx, drop)))
	}
	if err := j.sign(signCtx, func(s *crdt.Spec) {
		s.Restart++
		j.finishRestore(s)
		ended := volumesVariables
		if len(s.HeldFor) > 0 {
			ended = ended[1:] // an older node holds the app only by the first
		}
		s.Env = Edits{Drop: ended}.ApplyTo(s.Env)
	}); err != nil {
		return err
	}
	if err := j.awaitApp(ctx); err != nil {
		noteRestoreContinues(ctx, j.inst, err)
		return err
	}
	if j.inst.Desired.Phase == string(crdt.PhaseStopped) {
		return usererr.Errorf(api.ExitFailed, "%s is stopped, and its node restores it only at a start", j.inst.Name).
			Hint("start it, and run the same command again: form manage start %s", j.inst.Name)
	}
	return request(ctx, drop) // its data is in the volumes now
}

// checkStillPending fails if another command has filled the volumes since the plan was made.
func (j *restoreJob) checkStillPending(ctx context.Context) error {
	_, spec, err := j.loadSpec(ctx, j.inst)
	if err == nil && pendingRestore(spec, j.plan.Slot) == (crdt.Restore{}) {
		return fmt.Errorf("another command has restored %s in the meantime", j.inst.Name)
	}
	return err
}

// dropRestored deletes the checkpoints that interrupted restores left behind.
func (j *restoreJob) dropRestored(ctx context.Context) error {
	list, err := j.checkpointsNamed(ctx, j.inst, j.host, restoredPrefix)
	for _, d := range list {
		if d.Since != nil && time.Since(*d.Since) >= signTimeout {
			// The node refuses if another restore is about to use the checkpoint, which is fine.
			_ = j.RequestCheckpoint(ctx, j.inst, j.host, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: d.Name})
		}
	}
	return cmp.Or(err, ctx.Err())
}

// sendFiles sends the files of a version 1 backup to the guest. They replace the current files at
// its next start.
func (j *restoreJob) sendFiles(ctx context.Context) error {
	in, out := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		buffered := bufio.NewWriterSize(out, 64<<10) // batches headers and small files
		err := j.plan.files.Volumes(buffered)
		if err == nil {
			err = buffered.Flush()
		}
		out.CloseWithError(err)
		sent <- err
	}()
	h := Ref{Text: j.inst.Name, Name: j.inst.Name, Slot: j.plan.Slot}
	err := j.runInGuest(ctx, j.inst, h, guest.ExecRequest{Argv: guest.WriteVolumesCommand()}, in, io.Discard)
	in.CloseWithError(errors.New("the guest has stopped reading"))
	if err := cmp.Or(err, <-sent); err != nil { // the latter if the backup is damaged
		return err
	}
	kept := "before-restore-" + time.Now().UTC().Format("20060102-150405")
	if err := j.RequestCheckpoint(ctx, j.inst, j.host, api.CheckpointRequest{Verb: api.CheckpointTake, Name: kept, Why: "saved before form restore"}); err != nil {
		return err
	}
	return j.runInGuest(ctx, j.inst, h, guest.ExecRequest{Argv: guest.AcceptVolumesCommand()}, nil, io.Discard)
}

// A node without plan.FeatureOrders restores a checkpoint by a note, which applies to the next restart that the
// owner signs. The note expires, stays behind in a move, and has no ID to confirm.

// leaveNote asks an older node to restore a checkpoint.
func (o *dataOrder) leaveNote(ctx context.Context, q *checkpointReturn) (err error) {
	if q.had, err = o.c.checkpointsNamed(ctx, o.inst, q.replica, beforePrefix); err != nil && !errors.Is(err, ErrOutdated) {
		return err
	}
	return o.c.RequestCheckpoint(ctx, o.inst, q.replica, api.CheckpointRequest{Verb: api.CheckpointReturn, Name: q.checkpoint, Disk: q.disk})
}

// signWithNotes is bindAndSign for older nodes. Unless the change is signed, it cancels the notes, because a later
// restart would bring the old data back.
func (o *dataOrder) signWithNotes(ctx context.Context, sign signOrder) error {
	_, before, err := o.c.loadSpec(ctx, o.inst)
	if err != nil {
		return err
	}
	noteCtx, cancel := uninterruptible(ctx)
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
	ctx, cancel = uninterruptible(ctx)
	defer cancel()
	if _, now, loadErr := o.c.loadSpec(ctx, o.inst); loadErr == nil && noted == len(o.returns) && now.ReleaseID() != before.ReleaseID() {
		return err // it arose after the signing
	}
	for _, q := range o.returns[:noted] {
		err = errors.Join(err, o.c.RequestCheckpoint(ctx, o.inst, q.replica, api.CheckpointRequest{Verb: api.CheckpointReturn}))
	}
	return err
}

// warnNotesExpire tells how a stopped instance gets its data from older nodes.
func (o *dataOrder) warnNotesExpire(ctx context.Context) {
	for _, q := range o.returns {
		progress.Warn(ctx, KindDisk, "%s is stopped, and on older nodes its volumes go back only if it starts within five minutes: form manage start %[1]s\n"+
			"hint: after that, start it with: form checkpoint restore %[1]s/%d %s", o.inst.Name, q.replica.Slot, q.checkpoint)
	}
}

// inferReturn takes a new checkpoint of replaced content as proof that an older node has obeyed its note. After a
// move it proves nothing: a standby may have got it without the restored data.
func (q *checkpointReturn) inferReturn(now api.Replica, disks []api.Disk) {
	for _, d := range disks {
		isNew := !slices.ContainsFunc(q.had, func(old api.Disk) bool { return old.Name == d.Name })
		if isNew && now.Node == q.replica.Node && d.State == api.DiskCheckpoint && strings.HasPrefix(d.Name, beforePrefix) && !strings.HasPrefix(d.Name, takeoverPrefix) {
			q.isDone, q.replaced = true, d.Name
		}
	}
}

// olderHostsError tells how older nodes come to accept the backup of a replica whose data is lost.
func olderHostsError(s crdt.Spec, i api.Instance, slot int) error {
	e := usererr.Errorf(api.ExitUnreachable, "the data of %s is on a node that does not answer, and the other nodes are too old to replace it; nothing was restored", s.Name).
		Hint("start that node again, or upgrade formd on another")
	for _, r := range i.Replicas {
		if r.Slot == slot && r.Live == "dead" {
			e.Hint("if the node is lost for good, give up its volumes and then restore again: form node forget %s", r.Node)
		}
	}
	if s.HasCopies() {
		e.Hint("once the nodes of all copies are removed, start it empty, and restore again: form manage update %s --replicate off", s.Name)
	}
	return e
}
