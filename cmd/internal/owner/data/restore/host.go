package restore

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// A restore's upload stays on the node that got it. This file finds that node, and handles a replica that leaves it.

// awaitHost waits until the replica has a VM on some node, because a node accepts data only for a VM.
func (j *restoreJob) awaitHost(ctx context.Context) error {
	return j.follow(ctx, func(w *client.Waiting, i api.Instance) (bool, error) {
		r, err := j.VolumeReplica(ctx, i, j.plan.Slot)
		j.host = r
		defined := r.Ready || r.Code == codes.AwaitsData || r.Code == codes.Held || r.Phase == string(crdt.ClaimStopped) ||
			j.plan.Replaces && (r.StartedAt != nil || r.Phase == string(crdt.ClaimUnhealthy))
		e, _ := errors.AsType[*usererr.Error](err)
		switch {
		case err == nil && defined && appinfo.HoldsSlot(r):
			w.CheckAgainAt(time.Now().Add(checkpoints.ConfirmPause))
			return j.hostKnowsSecrets(ctx)
		case err == nil && w.HasFailed(i), r.Node.IsZero() && i.Status == api.StatusFailure:
			e := usererr.Errorf(api.ExitFailed, "%s; nothing was restored", j.StatusText(i)).Hint("to see why: {form explain %s}", i.Name)
			if i.Code == codes.OverQuota {
				e.Hint("%s", edit.QuotaRemedy)
			} else if i.HasCode(codes.FetchFailed) && i.Pack != j.plan.Source.Pack {
				e.Hint("%s", backupPackHint(i.Name, j.plan.Source.Pack))
			} else if j.plan.deleted == nil && r.Node.IsZero() && len(i.StrandedOn) == 0 {
				e.Hint("if no node has its labels or region, drop them, and run the command again: {form update %s --label KEY- --region ''}", i.Name)
			}
			return false, e
		case err == nil || i.Status == api.StatusPending:
			return false, nil
		case r.Live == "dead" && e != nil && i.Code == codes.NeedsTakeover:
			return false, e.Hint("or let a standby take over, and then restore again: {form takeover %s/%d}", i.Name, r.Slot)
		case r.Live == "dead" && e != nil && j.plan.Replaces:
			return false, e.Hint("or run the command again, to restore it on another node")
		case r.Live == "dead" && e != nil:
			return false, e.Hint("if the node is lost for good, give up its data and then restore again: {form node forget %s --yes}", r.Node)
		}
		return false, err
	})
}

// hostKnowsSecrets reports whether the node has heard of a new instance's secrets. They travel apart
// from the spec, and the node would start the app as soon as it has the data.
func (j *restoreJob) hostKnowsSecrets(ctx context.Context) (bool, error) {
	if len(j.plan.secrets) == 0 {
		return true, nil
	}
	signed, err := secrets.List(ctx, j.Client, j.inst)
	if err != nil {
		return false, err
	}
	node, err := j.APIOf(ctx, j.host.Node)
	if err != nil {
		return false, err
	}
	known, err := node.Secrets(ctx, j.inst.ID)
	return len(known) >= len(signed), err
}

// followTakeover reports whether another node has taken the replica during a failed upload, and can get the data instead.
func (j *restoreJob) followTakeover(ctx context.Context) (hasMoved bool) {
	if !j.isUnconfirmed || !j.plan.isRepeatable || !j.inst.HasCopies() {
		return false
	}
	err := j.follow(ctx, func(w *client.Waiting, i api.Instance) (bool, error) {
		r, err := j.VolumeReplica(ctx, i, j.plan.Slot)
		if err != nil || !appinfo.HoldsSlot(r) {
			isStuck := i.Code == codes.NeedsTakeover || j.hadData && isLost(i, j.plan.Slot)
			return isStuck && w.Passed(w.Begun, checkpoints.ConfirmGrace) || w.Passed(w.Begun, claimLimit), nil
		}
		if hasMoved = r.Node != j.host.Node; hasMoved {
			return true, nil
		}
		_, err = j.hasData(ctx, r.Node) // a node that answers keeps the replica
		return err == nil || w.Passed(w.Begun, checkpoints.ConfirmGrace), nil
	})
	if err != nil || !hasMoved {
		return false // the caller reports why the upload has failed
	}
	progress.Note(ctx, client.KindRestore, "%s/%d has left node %s, so its new node gets the data", j.inst.Name, j.plan.Slot, j.NodeName(ctx, j.host.Node))
	j.entry.ID, j.lostHost, j.isUnconfirmed = checkpoints.StampedName("", time.Now()), false, false
	return true
}

// hasData reports whether a node has put the restore's data into the replica.
func (j *restoreJob) hasData(ctx context.Context, node stmt.Key) (bool, error) {
	list, err := j.DisksOn(ctx, node, j.inst.ID)
	return slices.ContainsFunc(list, func(d api.Disk) bool { return d.Slot == j.plan.Slot && d.Restored == j.entry.ID }), err
}

// hostReplica fails unless the node that got the data still has the replica, or the replica has taken
// the data to another node.
func (j *restoreJob) hostReplica(ctx context.Context, i api.Instance) (api.Replica, error) {
	r, err := j.VolumeReplica(ctx, i, j.plan.Slot)
	if r.Node != j.host.Node && err == nil && appinfo.HoldsSlot(r) && i.HasCopies() {
		if has, err := j.hasData(ctx, r.Node); has && err == nil { // silence confirms nothing
			j.host = r
		}
	}
	if r.Node != j.host.Node || r.Live != "dead" && !appinfo.HoldsSlot(r) {
		j.lostHost = true
		return r, usererr.Errorf(api.ExitFailed, "%s/%d has left node %s, which got its data, so it may not be restored",
			i.Name, j.plan.Slot, j.NodeName(ctx, j.host.Node)).
			Hint("to see why: {form events %s}", i.Name).Hint("then run the same command again")
	}
	j.lostHost = r.Live == "dead" && i.HasCopies()
	return r, err
}

// mustWaitForData reports whether only a restore in the spec keeps the replica from starting empty, or with
// the data of another release.
func (j *restoreJob) mustWaitForData(ctx context.Context) (bool, error) {
	if !j.plan.Replaces || j.entry.Required || j.host.Code == codes.AwaitsData {
		return true, nil
	}
	_, spec, err := j.LoadSpec(ctx, j.inst)
	if err != nil || pendingRestore(spec, j.plan.Slot) == (appspec.Restore{}) {
		return false, err
	}
	list, err := j.DisksOn(ctx, j.host.Node, j.inst.ID) // a stopped instance may never have had data
	return !slices.ContainsFunc(list, func(d api.Disk) bool {
		return d.Slot == j.plan.Slot && d.HasData && (d.State == api.DiskInUse || d.State == api.DiskVolumes)
	}), err
}

// withdraw takes the restore out of the spec. Otherwise the upload would replace the replica's data
// whenever the replica returns to that node. It returns cause, and its own error.
func (j *restoreJob) withdraw(ctx context.Context, cause error) error {
	signCtx, cancel := client.Uninterruptible(ctx)
	defer cancel()
	if err := j.sign(signCtx, j.finishRestore); err != nil {
		return errors.Join(cause, err)
	}
	progress.Note(ctx, client.KindRestore, "the restore of %s/%d is withdrawn, so its node does not carry it out later", j.inst.Name, j.plan.Slot)
	if j.disk.Change != nil && j.disk.To.Leaves != "" {
		progress.Warn(ctx, client.KindDisk,
			"%s has changed to the backup's pack\nhint: unless you repeat the restore, return to its own: {form update %[1]s %s --keep-disk}",
			j.inst.Name, j.disk.To.Leaves)
	}
	return cause
}
