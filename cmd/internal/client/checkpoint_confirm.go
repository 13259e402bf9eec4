package client

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/usererr"
)

const (
	// beforePrefix starts the name of each checkpoint that has what a restore replaced.
	beforePrefix = "before-"
	// takeoverPrefix starts the name of a checkpoint with the data that only a former holder had.
	takeoverPrefix = beforePrefix + "takeover-"
)

// replacedName matches the checkpoints that a restore makes. A user may also start a name with beforePrefix.
var replacedName = regexp.MustCompile(`^` + beforePrefix + `(restore-)?\d{8}-\d{6}$`)

// checkpointReturn is a request that a replica's node has accepted.
type checkpointReturn struct {
	replica    api.Replica
	checkpoint string
	had        []api.Disk // the replica's checkpoints before the request
}

// confirmReturn fails unless a replica has returned to its checkpoint. Its proof is the new checkpoint
// with the replaced content, whose name it returns.
func (c *Client) confirmReturn(ctx context.Context, id string, q checkpointReturn) (replaced string, err error) {
	i, err := c.API().Instance(ctx, id)
	if err != nil {
		return "", err
	}
	r := q.replica
	now, silent := c.volumeReplica(ctx, i, r.Slot)
	var list []api.Disk
	if err = silent; err == nil {
		list, err = c.checkpointsNamed(ctx, i, now, beforePrefix)
	}
	list = slices.DeleteFunc(list, func(n api.Disk) bool {
		return strings.HasPrefix(n.Name, takeoverPrefix) || slices.ContainsFunc(q.had, func(old api.Disk) bool { return old.Name == n.Name })
	})
	var e *usererr.Error
	switch {
	case err != nil:
		return "", usererr.Errorf(ExitCode(err), "cannot confirm the restore of %s/%d: %w", i.Name, r.Slot, err).Hint("to see whether it has a new checkpoint named before-…: form checkpoint ls %s", i.Name)
	case now.Node != r.Node: // a standby may have got the new checkpoint without the restored data, or the reverse
		e = usererr.Errorf(api.ExitFailed, "%s/%d left node %s during the restore, so it may still have its earlier data instead of checkpoint %s", i.Name, r.Slot, c.NodeName(ctx, r.Node), q.checkpoint).
			Hint("to restore it on its new node: form checkpoint restore %s/%d %s", i.Name, r.Slot, q.checkpoint)
	case len(list) > 0:
		return list[len(list)-1].Name, nil
	case now.Generation < i.Generation || now.StartedAt == nil && !now.Ready:
		e = usererr.Errorf(api.ExitFailed, "%s/%d has not returned to checkpoint %s yet; its node may still restore it when the replica starts again", i.Name, r.Slot, q.checkpoint)
	default:
		e = usererr.Errorf(api.ExitFailed, "%s/%d has not returned to checkpoint %s; it has restarted with the data that it had", i.Name, r.Slot, q.checkpoint)
	}
	return "", e.Hint("to see what happened meanwhile: form events %s", i.Name)
}

// awaitReturns waits until the replicas have started with the owner's latest change, or cannot. It
// then confirms their requests.
func (c *Client) awaitReturns(ctx context.Context, inst api.Instance, requests []checkpointReturn) error {
	_, spec, err := c.loadSpec(ctx, inst)
	if err != nil {
		return err
	}
	report := c.NewReporter(ctx, "waiting")
	defer report.Done()
	_, err = c.Wait(ctx, inst.ID, func(w *Waiting, i api.Instance) (bool, error) {
		report.Report(ctx, i)
		isPending := func(q checkpointReturn) bool {
			r, err := c.volumeReplica(ctx, i, q.replica.Slot)
			return err == nil && r.Node == q.replica.Node && (r.Generation < spec.Generation || r.StartedAt == nil && !r.Ready)
		}
		if !slices.ContainsFunc(requests, isPending) || i.Generation >= spec.Generation && w.HasFailed(i) {
			return true, nil
		}
		_, err := c.ResyncSecrets(ctx, i)
		return false, err
	})
	if report.Done(); err != nil {
		noteRestoreContinues(ctx, inst, err)
		return err
	}
	for _, q := range requests {
		_, unconfirmed := c.confirmReturn(ctx, inst.ID, q)
		err = errors.Join(err, unconfirmed)
	}
	return err
}
