package checkpoints

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/internal/codes"
)

// A replica with copies changes its node with its disk, volumes and checkpoints. Set-aside disks, uploads
// and requests for a restore stay behind. This file has the checks of the commands that rely on those.

// RefuseDuringMove fails if a slot is on its way to another node. A negative slot means any.
func RefuseDuringMove(i api.Instance, slot int) error {
	for _, r := range i.Replicas {
		isOrdered := slices.ContainsFunc(i.Moves, func(m api.Move) bool { return m.Slot == r.Slot && m.State == explain.MovePending })
		if (slot < 0 || r.Slot == slot) && r.Live != "dead" && (isOrdered || r.Code == codes.Moving) {
			return usererr.Errorf(api.ExitFailed, "%s/%d is moving to another node; nothing was changed", i.Name, r.Slot).
				Hint("run the command again when the move has ended; to follow it: {form status %s}", i.Name)
		}
	}
	return nil
}

// CheckStaying fails unless the replicas are still on their nodes, and are not moving.
func CheckStaying(ctx context.Context, c *client.Client, id string, replicas ...api.Replica) error {
	i, err := c.API().Instance(ctx, id)
	if err != nil {
		return err
	}
	for _, r := range replicas {
		if hasLeft(ctx, c, i, r) {
			return usererr.Errorf(api.ExitFailed, "%s/%d has left node %s; nothing was changed", i.Name, r.Slot, c.NodeName(ctx, r.Node)).
				Hint("run the same command again")
		}
		if err := RefuseDuringMove(i, r.Slot); err != nil {
			return err
		}
	}
	return nil
}

// hasLeft reports whether the slot of an earlier replica is no longer on that replica's node.
func hasLeft(ctx context.Context, c *client.Client, i api.Instance, was api.Replica) bool {
	now, _ := c.VolumeReplica(ctx, i, was.Slot) // a node that does not answer still has its replica
	return now.Node != was.Node
}

// CheckLatestDisks fails if another node has, or may have, a later disk than those that a command has
// chosen by their age. With sameName, only disks of their name count among those that were found.
func CheckLatestDisks(ctx context.Context, c *client.Client, i api.Instance, chosen []client.NodeDisk, disks client.DiskSurvey, sameName bool) error {
	if !i.HasCopies() || len(chosen) == 0 {
		return nil
	}
	for _, d := range disks.Disks { // the latest of each slot comes first
		isLater := !slices.ContainsFunc(chosen, func(o client.NodeDisk) bool { return o.Slot == d.Slot && appinfo.CompareTimes(o.Since, d.Since) >= 0 })
		counts := d.Name == chosen[0].Name || !sameName && appinfo.CompareTimes(d.Since, chosen[0].Since) > 0
		if d.State == api.DiskAside && !d.IsUsable(i) && isLater && counts {
			e := usererr.Errorf(api.ExitFailed, "the latest disk of %s/%d stayed on %s when the replica left that node; nothing was changed",
				i.Name, d.Slot, c.NodeName(ctx, d.Node))
			e = hintDiskAnyway(hosting.HintMoveBack(ctx, c, e, i, d.Slot, d.Node, hosting.ThenRunAgain), i, chosen[0])
			return cmp.Or(CheckSilentHolders(ctx, c, i, disks, d), error(e))
		}
	}
	return CheckSilentHolders(ctx, c, i, disks, chosen...)
}

func hintDiskAnyway(e *usererr.Error, i api.Instance, d client.NodeDisk) *usererr.Error {
	return e.Hint("to use the disk of %s anyway: {form disk restore %s %s}", phrase.Time(d.Since), i.Name, d.Name)
}

// CheckSilentHolders fails if a node that does not answer may have a later disk than the chosen ones. Its
// error goes before the advice to move a replica to such a disk, because that move would be in vain.
func CheckSilentHolders(ctx context.Context, c *client.Client, i api.Instance, disks client.DiskSurvey, chosen ...client.NodeDisk) error {
	if !i.HasCopies() {
		return nil
	}
	silent, err := silentHolders(ctx, c, disks)
	if err != nil || len(silent) == 0 {
		return err
	}
	for _, d := range chosen {
		if stayed, err := hasStayedSince(ctx, c, i, d); err != nil {
			return err
		} else if !stayed {
			return hintDiskAnyway(usererr.Errorf(api.ExitUnreachable, "a later disk of %s/%d may be on a node that does not answer: %s; %w",
				i.Name, d.Slot, strings.Join(silent, ", "), client.ErrUnchanged).
				Hint("start that node, and try again"), i, d)
		}
	}
	return nil
}

// silentHolders names the nodes that can run a replica with copies, and are missing from a survey.
func silentHolders(ctx context.Context, c *client.Client, disks client.DiskSurvey) (names []string, err error) {
	nodes, err := c.API().Nodes(ctx)
	for _, n := range nodes {
		if n.Live != "alive" || slices.Contains(disks.Silent, n.Key) {
			names = append(names, c.NodeName(ctx, n.Key))
		}
	}
	return names, err
}

// hasStayedSince reports whether the events of a disk's node show that no other node has run the replica
// since the disk was set aside.
func hasStayedSince(ctx context.Context, c *client.Client, i api.Instance, d client.NodeDisk) (bool, error) {
	if !d.IsUsable(i) {
		return false, nil
	}
	node, err := c.APIOf(ctx, d.Node)
	if err != nil {
		return false, err
	}
	reachesBack, returned := false, false
	err = node.History(ctx, api.HistoryOptions{Instance: i.ID}, func(e history.PastEvent) error {
		isLater := appinfo.CompareTimes(&e.Time, d.Since) > 0
		reachesBack = reachesBack || !isLater
		returned = returned || isLater && e.Slot == d.Slot && e.Kind == string(plan.TookOver)
		return nil
	})
	return reachesBack && !returned, err
}
