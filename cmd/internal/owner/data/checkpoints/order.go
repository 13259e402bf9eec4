package checkpoints

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

// Replicas return to checkpoints in three steps:
//
//  1. Their nodes bind the checkpoints to a random ID. This changes nothing, and so needs no undoing.
//  2. One change of the spec names the release and the ID. From here on the nodes need nobody.
//  3. The nodes confirm the ID, and the client takes it out of the spec.

// signOrder signs one change that calls order and restarts the replicas.
type signOrder = func(order func(*appspec.Spec)) error

// dataOrder is one run of those steps.
type dataOrder struct {
	c       *client.Client
	inst    api.Instance
	returns []checkpointReturn
	id      string
}

// checkpointReturn is one replica's part of a dataOrder.
type checkpointReturn struct {
	replica    api.Replica
	checkpoint string
	disk       api.DiskTarget // zero: only the volumes return

	isDone      bool
	isMissed    bool   // the replica has started without the data
	replaced    string // the checkpoint with its previous content
	silentSince time.Time
}

// ReturnWithData signs a release together with the data of a checkpoint for each slot. disk is that of the release. It
// waits until the replicas have that data, but not until they are ready. A stopped instance gets the data at its next start.
func ReturnWithData(ctx context.Context, c *client.Client, i api.Instance, checkpoints map[int]client.NodeDisk, disk api.DiskTarget, sign signOrder) error {
	if err := CheckVolumeRollback(i, checkpoints); err != nil {
		return err
	}
	o := &dataOrder{c: c, inst: i}
	for _, r := range i.Replicas {
		if r.Live == "dead" {
			continue
		}
		to := checkpoints[r.Slot]
		q := checkpointReturn{replica: r, checkpoint: to.Name}
		if to.DiskBytes > 0 {
			q.disk = disk
		}
		o.returns = append(o.returns, q)
		progress.Note(ctx, client.KindDisk, "the data of %s/%d goes back to checkpoint %s, from %s", i.Name, r.Slot, to.Name, phrase.Time(to.Since))
	}
	if err := o.bindAndSign(ctx, sign); err != nil {
		return err
	}
	if i.Desired.Phase != string(appspec.PhaseStopped) {
		return o.confirm(ctx)
	}
	progress.Note(ctx, client.KindDisk, "%s is stopped, so its data goes back when it starts: {form start %[1]s}", i.Name)
	return nil
}

// bindAndSign does steps 1 and 2.
func (o *dataOrder) bindAndSign(ctx context.Context, sign signOrder) error {
	replicas := lists.Map(o.returns, func(q checkpointReturn) api.Replica { return q.replica })
	if err := CheckStaying(ctx, o.c, o.inst.ID, replicas...); err != nil {
		return err
	}
	o.id = strings.ToLower(rand.Text()) // a key that may only deploy must not guess an ID that was never signed
	for _, q := range o.returns {
		if err := o.bind(ctx, q); err != nil {
			return err
		}
	}
	if err := CheckStaying(ctx, o.c, o.inst.ID, replicas...); err != nil {
		return err
	}
	return sign(func(s *appspec.Spec) {
		s.Restores = maps.Clone(s.Restores) // a plan's spec shares the map with its predecessor
		for _, r := range replicas {
			edit.SetOrder(&s.Restores, r.Slot, appspec.Restore{ID: o.id, Required: true})
			grant.AllowOlder(s, r.Slot)
		}
	})
}

// bind asks the holder, and then the standbys that could take over. A standby that fails does not prevent the
// restore, because the owner may be unable to mend it. If it takes over, the replica waits.
func (o *dataOrder) bind(ctx context.Context, q checkpointReturn) error {
	request := api.CheckpointRequest{Slot: q.replica.Slot, Verb: api.CheckpointBind, Restore: o.id, Name: q.checkpoint, Disk: q.disk}
	if err := Request(ctx, o.c, o.inst, q.replica, request); err != nil {
		return err
	}
	protection, _ := o.inst.ProtectionOf(q.replica.Slot)
	for _, standby := range protection.Copies {
		if standby.State != crdt.CopyInStep || standby.Node == q.replica.Node {
			continue
		}
		node, err := o.c.APIAboveFloor(ctx, standby.Node)
		if err == nil {
			err = node.Checkpoint(ctx, o.inst.ID, request)
		}
		if err != nil && ctx.Err() == nil {
			progress.Warn(ctx, client.KindCopies, "the standby on %s cannot finish this restore; if it takes over meanwhile, the replica waits for the data: %v",
				o.c.NodeName(ctx, standby.Node), err)
		}
	}
	return ctx.Err()
}

// confirm does step 3. It also withdraws an order that a replica has missed, which must not replace later writes.
func (o *dataOrder) confirm(ctx context.Context) error {
	report := await.NewReporter(ctx, o.c, "waiting")
	defer report.Done()
	var failure error
	i, err := await.Until(ctx, o.c, o.inst.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		report.Report(ctx, i)
		w.CheckAgainAt(time.Now().Add(ConfirmPause))
		isOver := true
		failure = nil
		for n := range o.returns {
			if q := &o.returns[n]; !q.isDone {
				waits, err := o.checkReturn(ctx, w, i, q)
				isOver, failure = isOver && !waits, errors.Join(failure, err)
			}
		}
		if isOver {
			return true, nil
		}
		return false, await.ResyncSecrets(ctx, o.c, i)
	})
	report.Done()
	if err == nil {
		err = edit.Spec(ctx, o.c, i, func(s *appspec.Spec) {
			for _, q := range o.returns {
				if slot := q.replica.Slot; s.Restores[slot].ID == o.id && (q.isDone || q.isMissed) {
					delete(s.Restores, slot)
				}
			}
			edit.DropRestoresLabel(s)
		})
	}
	if NoteRestoreContinues(ctx, o.inst, err) {
		return err
	}
	return errors.Join(err, failure)
}

// ConfirmGrace is how long a failure may be from before an order, or a replica may take to change its node.
const ConfirmGrace = 30 * time.Second

// checkReturn asks the present node of a replica. Unless q is done then, the error tells why not.
func (o *dataOrder) checkReturn(ctx context.Context, w *client.Waiting, i api.Instance, q *checkpointReturn) (waits bool, _ error) {
	slot := q.replica.Slot
	r, err := o.c.VolumeReplica(ctx, i, slot)
	var disks []api.Disk
	if err == nil {
		disks, err = o.c.DisksOn(ctx, r.Node, i.ID)
	}
	if err != nil {
		if q.silentSince.IsZero() {
			q.silentSince = time.Now()
		}
		return i.Code == codes.AwaitsCopy || !w.Passed(q.silentSince, ConfirmGrace),
			usererr.Errorf(client.ExitCode(err), "cannot confirm the restore of %s/%d, which its node may still carry out: %w", i.Name, slot, err).
				Hint("to see whether it has a new checkpoint named before-…: {form checkpoint ls %s}", i.Name)
	}
	q.silentSince, disks = time.Time{}, slices.DeleteFunc(disks, func(d api.Disk) bool { return d.Slot != slot })
	q.isDone, q.replaced = findRestored(disks, o.id)
	if q.isDone {
		return false, nil
	}
	_, spec, err := o.c.LoadSpec(ctx, i)
	if err != nil {
		return false, err
	}
	isCurrent := r.Generation >= spec.Generation
	isCopying := q.replaced != "" && r.Node == q.replica.Node || !slices.Contains(i.Spec.Restoring, slot) // the node confirms once its standbys have the data
	e := usererr.Errorf(api.ExitFailed, "%s/%d has not returned to checkpoint %s yet (%s); its node may still restore it when the replica starts again",
		i.Name, slot, q.checkpoint, o.c.StatusText(i))
	switch {
	case spec.Restores[slot].ID != o.id:
		e = usererr.Errorf(api.ExitFailed, "another command has changed or restored %s/%d in the meantime, so it may not have the data of checkpoint %s",
			i.Name, slot, q.checkpoint)
	case isCurrent && r.Ready && !isCopying && r.Node != q.replica.Node:
		q.isMissed = true
		e = usererr.Errorf(api.ExitFailed, "%s/%d has not returned to checkpoint %s; it has restarted with the data that it had", i.Name, slot, q.checkpoint).
			Hint("to restore it now: {form checkpoint restore %s/%d %s}", i.Name, slot, q.checkpoint)
	case spec.Phase == appspec.PhaseStopped:
	case r.Code == codes.Stopping, r.Phase == string(crdt.ClaimLaunching) && r.Code != codes.VMRestarting:
		waits = true
	default:
		hasStarted := isCurrent && !isCopying && (r.Ready || r.Phase == string(crdt.ClaimUnhealthy))
		waits = !(w.HasFailed(i) || r.Code == codes.AwaitsData || hasStarted) || !w.Passed(w.Begun, ConfirmGrace)
	}
	return waits, e.Hint("to see what happened meanwhile: {form events %s}", i.Name)
}

// findRestored reports whether a replica's disks have the data of a restore, and names the checkpoint of what it replaced.
func findRestored(disks []api.Disk, id string) (isDone bool, replaced string) {
	for _, d := range disks {
		isDone = isDone || d.Restored == id
		if d.ReplacedBy == id {
			replaced = d.Name
		}
	}
	return isDone, replaced
}

// ConfirmPause is the time between two questions to the node. A stopped replica's claim does not
// change when its volumes do.
const ConfirmPause = 500 * time.Millisecond

// CheckVolumeRollback fails unless each replica can start with its checkpoint.
func CheckVolumeRollback(i api.Instance, to map[int]client.NodeDisk, silent ...stmt.Key) error {
	if i.HasCopies() && i.Desired.Phase == string(appspec.PhaseStopped) { // it may move away from the earlier disk before its next start
		return usererr.Errorf(api.ExitFailed, "%s is stopped, and its data goes back only at a restart; nothing was changed", i.Name).
			Hint("start it, and run the command again: {form start %s}", i.Name)
	}
	for _, r := range i.Replicas {
		if r.Live == "dead" && appinfo.HasHolder(i, r.Slot) { // a standby has taken over
			continue
		}
		if r.Live == "dead" || slices.Contains(silent, r.Node) {
			return usererr.Errorf(api.ExitUnreachable, "the node with the checkpoints of %s/%d does not answer; nothing was changed", i.Name, r.Slot).
				Hint("check its nodes, and run the command again: {form status %s}", i.Name)
		}
		if to[r.Slot].Name == "" || to[r.Slot].Node != r.Node {
			return usererr.Errorf(api.ExitNotFound, "no checkpoint of %s/%d remains from that release", i.Name, r.Slot).
				Hint("to list the checkpoints: {form checkpoint ls %s}", i.Name).
				Hint("to roll back without changing the data, omit --volumes")
		}
	}
	return nil
}
