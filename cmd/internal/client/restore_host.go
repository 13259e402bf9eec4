package client

import (
	"context"
	"errors"
	"slices"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/stmt"
)

// A restore's upload stays on the node that got it. This file handles a replica that leaves that node.

// hasData reports whether a node has put the restore's data into the replica.
func (j *restoreJob) hasData(ctx context.Context, node stmt.Key) (bool, error) {
	list, err := j.disksOn(ctx, node, j.inst.ID)
	return slices.ContainsFunc(list, func(d api.Disk) bool { return d.Slot == j.plan.Slot && d.Restored == j.entry.ID }), err
}

// hostReplica fails unless the node that got the data still has the replica, or the replica has taken
// the data to another node.
func (j *restoreJob) hostReplica(ctx context.Context, i api.Instance) (api.Replica, error) {
	r, err := j.volumeReplica(ctx, i, j.plan.Slot)
	if r.Node != j.host.Node && err == nil && holdsSlot(r) && i.HasCopies() {
		if has, err := j.hasData(ctx, r.Node); has && err == nil { // silence confirms nothing
			j.host = r
		}
	}
	if r.Node != j.host.Node || r.Live != "dead" && !holdsSlot(r) {
		j.lostHost = true
		return r, usererr.Errorf(api.ExitFailed, "%s/%d has left node %s, which got its data, so it may not be restored", i.Name, j.plan.Slot, j.NodeName(ctx, j.host.Node)).
			Hint("to see why: form events %s", i.Name).Hint("then run the same command again")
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
	_, spec, err := j.loadSpec(ctx, j.inst)
	if err != nil || pendingRestore(spec, j.plan.Slot) == (crdt.Restore{}) {
		return false, err
	}
	list, err := j.disksOn(ctx, j.host.Node, j.inst.ID) // a stopped instance may never have had data
	return !slices.ContainsFunc(list, func(d api.Disk) bool {
		return d.Slot == j.plan.Slot && d.HasData && (d.State == api.DiskInUse || d.State == api.DiskVolumes)
	}), err
}

// withdraw takes the restore out of the spec. Otherwise the upload would replace the replica's data
// whenever the replica returns to that node. It returns cause, and its own error.
func (j *restoreJob) withdraw(ctx context.Context, cause error) error {
	signCtx, cancel := uninterruptible(ctx)
	defer cancel()
	if err := j.sign(signCtx, j.finishRestore); err != nil {
		return errors.Join(cause, err)
	}
	progress.Note(ctx, KindRestore, "the restore of %s/%d is withdrawn, so its node does not carry it out later", j.inst.Name, j.plan.Slot)
	if j.disk.change != nil && j.disk.to.Leaves != "" {
		progress.Warn(ctx, KindDisk, "%s has changed to the backup's pack\nhint: unless you repeat the restore, return to its own: form manage update %[1]s %s --keep-disk", j.inst.Name, j.disk.to.Leaves)
	}
	return cause
}
