package restore

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/checkpoints"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/guests"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/appinfo"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/internal/text/usererr"
)

// The client leads a restore step by step if the node is too old to carry it out, or if the backup
// has files that a guest must unpack. A new instance then waits for its data by three variables of
// its environment, which every version of formd obeys.

func (j *restoreJob) waitingVariables() client.Edits {
	e := client.Edits{Set: map[string]string{guestwire.VolumesVariable: guestwire.VolumesAwaited, guestwire.VolumesCommand: j.entry.Command}, Drop: appinfo.VolumesVariables}
	if j.plan.deleted != nil {
		e.Set[guestwire.VolumesSource] = j.entry.ID
	}
	return e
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
	if err := checkpoints.CheckStaying(ctx, j.Client, j.inst.ID, j.host); err != nil {
		return err
	}
	request := func(ctx context.Context, r api.CheckpointRequest) error {
		if r.Verb == "" {
			return nil
		}
		return checkpoints.Request(ctx, j.Client, j.inst, j.host, r)
	}
	signCtx, cancel := client.Uninterruptible(ctx)
	defer cancel()
	if err := request(signCtx, next); err != nil {
		return j.explainUnchanged(signCtx, errors.Join(err, request(signCtx, drop)))
	}
	if err := j.sign(signCtx, func(s *crdt.Spec) {
		s.Restart++
		j.finishRestore(s)
		ended := appinfo.VolumesVariables
		if len(s.HeldFor) > 0 {
			ended = ended[1:] // an older node holds the app only by the first
		}
		s.Env = client.Edits{Drop: ended}.ApplyTo(s.Env)
	}); err != nil {
		return err
	}
	if err := j.awaitApp(ctx); err != nil {
		checkpoints.NoteRestoreContinues(ctx, j.inst, err)
		return err
	}
	if j.inst.Desired.Phase == string(crdt.PhaseStopped) {
		return usererr.Errorf(api.ExitFailed, "%s is stopped, and its node restores it only at a start", j.inst.Name).
			Hint("start it, and run the same command again: {form start %s}", j.inst.Name)
	}
	return request(ctx, drop) // its data is in the volumes now
}

// checkStillPending fails if another command has filled the volumes since the plan was made.
func (j *restoreJob) checkStillPending(ctx context.Context) error {
	_, spec, err := j.LoadSpec(ctx, j.inst)
	if err == nil && pendingRestore(spec, j.plan.Slot) == (crdt.Restore{}) {
		return fmt.Errorf("another command has restored %s in the meantime", j.inst.Name)
	}
	return err
}

// dropRestored deletes the checkpoints that interrupted restores left behind.
func (j *restoreJob) dropRestored(ctx context.Context) error {
	list, err := checkpoints.FindNamed(ctx, j.Client, j.inst, j.host, restoredPrefix)
	for _, d := range list {
		if d.Since != nil && time.Since(*d.Since) >= client.SignTimeout {
			// The node refuses if another restore is about to use the checkpoint, which is fine.
			_ = checkpoints.Request(ctx, j.Client, j.inst, j.host, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: d.Name})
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
	h := client.Ref{Text: j.inst.Name, Name: j.inst.Name, Slot: j.plan.Slot}
	err := guests.Run(ctx, j.Client, j.inst, h, guestwire.ExecRequest{Argv: guestwire.WriteVolumesCommand()}, in, io.Discard)
	in.CloseWithError(errors.New("the guest has stopped reading"))
	if err := cmp.Or(err, <-sent); err != nil { // the latter if the backup is damaged
		return err
	}
	kept := "before-restore-" + time.Now().UTC().Format("20060102-150405")
	if err := checkpoints.Request(ctx, j.Client, j.inst, j.host, api.CheckpointRequest{Verb: api.CheckpointTake, Name: kept, Why: "saved before form restore"}); err != nil {
		return err
	}
	return guests.Run(ctx, j.Client, j.inst, h, guestwire.ExecRequest{Argv: guestwire.AcceptVolumesCommand()}, nil, io.Discard)
}

// olderHostsError tells how older nodes come to accept the backup of a replica whose data is lost.
func olderHostsError(s crdt.Spec, i api.Instance, slot int) error {
	e := usererr.Errorf(api.ExitUnreachable, "the data of %s is on a node that does not answer, and the other nodes are too old to replace it; nothing was restored", s.Name).
		Hint("start that node again, or upgrade formd on another")
	for _, r := range i.Replicas {
		if r.Slot == slot && r.Live == "dead" {
			e.Hint("if the node is lost for good, give up its data and then restore again: {form node forget %s --yes}", r.Node)
		}
	}
	if s.HasCopies() {
		e.Hint("once the nodes of all copies are removed, start it empty, and restore again: {form update %s --replicate off}", s.Name)
	}
	return e
}
