package client

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/text/phrase"
	"github.com/formthefog/formation/internal/text/usererr"
)

// A replica with copies changes its node with its disk, volumes and checkpoints. Set-aside disks, uploads
// and requests for a restore stay behind. This file has the checks of the commands that rely on those.

// refuseDuringMove fails if a slot is on its way to another node. A negative slot means any.
func refuseDuringMove(i api.Instance, slot int) error {
	for _, r := range i.Replicas {
		isOrdered := slices.ContainsFunc(i.Moves, func(m api.Move) bool { return m.Slot == r.Slot && m.State == plan.MovePending })
		if (slot < 0 || r.Slot == slot) && r.Live != "dead" && (isOrdered || r.Code == codes.Moving) {
			return usererr.Errorf(api.ExitFailed, "%s/%d is moving to another node; nothing was changed", i.Name, r.Slot).
				Hint("run the command again when the move has ended; to follow it: form status %s", i.Name)
		}
	}
	return nil
}

// checkStaying fails unless the replicas are still on their nodes, and are not moving.
func (c *Client) checkStaying(ctx context.Context, id string, replicas ...api.Replica) error {
	i, err := c.API().Instance(ctx, id)
	if err != nil {
		return err
	}
	for _, r := range replicas {
		if c.hasLeft(ctx, i, r) {
			return usererr.Errorf(api.ExitFailed, "%s/%d has left node %s; nothing was changed", i.Name, r.Slot, c.NodeName(ctx, r.Node)).Hint("run the same command again")
		}
		if err := refuseDuringMove(i, r.Slot); err != nil {
			return err
		}
	}
	return nil
}

// hasLeft reports whether the slot of an earlier replica is no longer on that replica's node.
func (c *Client) hasLeft(ctx context.Context, i api.Instance, was api.Replica) bool {
	now, _ := c.volumeReplica(ctx, i, was.Slot) // a node that does not answer still has its replica
	return now.Node != was.Node
}

// hasDisk reports whether a replica's own node has a disk of it, in use or set aside.
func hasDisk(all []NodeDisk, r api.Replica, name string) bool {
	return slices.ContainsFunc(all, func(d NodeDisk) bool {
		return d.Node == r.Node && d.Slot == r.Slot && d.Name == name && (d.State == api.DiskInUse || d.State == api.DiskAside)
	})
}

// checkLatestDisks fails if another node has, or may have, a later disk than those that a command has
// chosen by their age. With sameName, only disks of their name count among those that were found.
func (c *Client) checkLatestDisks(ctx context.Context, i api.Instance, chosen []NodeDisk, disks DiskSurvey, sameName bool) error {
	if !i.HasCopies() || len(chosen) == 0 {
		return nil
	}
	for _, d := range disks.Disks { // the latest of each slot comes first
		isLater := !slices.ContainsFunc(chosen, func(o NodeDisk) bool { return o.Slot == d.Slot && compareTimes(o.Since, d.Since) >= 0 })
		counts := d.Name == chosen[0].Name || !sameName && compareTimes(d.Since, chosen[0].Since) > 0
		if d.State == api.DiskAside && !d.IsUsable(i) && isLater && counts {
			e := usererr.Errorf(api.ExitFailed, "the latest disk of %s/%d stayed on %s when the replica left that node; nothing was changed", i.Name, d.Slot, c.NodeName(ctx, d.Node))
			e = hintDiskAnyway(c.hintMoveBack(ctx, e, i, d.Slot, d.Node, thenRunAgain), i, chosen[0])
			return cmp.Or(c.checkSilentHolders(ctx, i, disks, d), error(e))
		}
	}
	return c.checkSilentHolders(ctx, i, disks, chosen...)
}

func hintDiskAnyway(e *usererr.Error, i api.Instance, d NodeDisk) *usererr.Error {
	return e.Hint("to use the disk of %s anyway: form manage disk restore %s %s", phrase.Time(d.Since), i.Name, d.Name)
}

// checkSilentHolders fails if a node that does not answer may have a later disk than the chosen ones. Its
// error goes before the advice to move a replica to such a disk, because that move would be in vain.
func (c *Client) checkSilentHolders(ctx context.Context, i api.Instance, disks DiskSurvey, chosen ...NodeDisk) error {
	if !i.HasCopies() {
		return nil
	}
	silent, err := c.silentHolders(ctx, disks)
	if err != nil || len(silent) == 0 {
		return err
	}
	for _, d := range chosen {
		if stayed, err := c.hasStayedSince(ctx, i, d); err != nil {
			return err
		} else if !stayed {
			return hintDiskAnyway(usererr.Errorf(api.ExitUnreachable, "a later disk of %s/%d may be on a node that does not answer: %s; %w", i.Name, d.Slot, strings.Join(silent, ", "), ErrUnchanged).
				Hint("start that node, and try again"), i, d)
		}
	}
	return nil
}

// silentHolders names the nodes that can run a replica with copies, and are missing from a survey.
func (c *Client) silentHolders(ctx context.Context, disks DiskSurvey) (names []string, err error) {
	nodes, err := c.API().Nodes(ctx)
	for _, n := range nodes {
		if keepsCopies(n) && (n.Live != "alive" || slices.Contains(disks.Silent, n.Key)) {
			names = append(names, c.NodeName(ctx, n.Key))
		}
	}
	return names, err
}

// hasStayedSince reports whether the events of a disk's node show that no other node has run the replica
// since the disk was set aside.
func (c *Client) hasStayedSince(ctx context.Context, i api.Instance, d NodeDisk) (bool, error) {
	if !d.IsUsable(i) {
		return false, nil
	}
	node, err := c.APIOf(ctx, d.Node)
	if err != nil {
		return false, err
	}
	reachesBack, returned := false, false
	err = node.History(ctx, api.HistoryOptions{Instance: i.ID}, func(e history.PastEvent) error {
		isLater := compareTimes(&e.Time, d.Since) > 0
		reachesBack = reachesBack || !isLater
		returned = returned || isLater && e.Slot == d.Slot && e.Kind == string(plan.TookOver)
		return nil
	})
	return reachesBack && !returned, err
}

// checkEditsAtHand fails if a replica with copies cannot return to the disk that it had before a commit,
// because it has left its node since.
func (c *Client) checkEditsAtHand(ctx context.Context, before api.Instance, disk string) error {
	i, err := c.API().Instance(ctx, before.ID)
	if err != nil || !i.HasCopies() {
		return err
	}
	for _, was := range before.Replicas {
		now, silent := c.volumeReplica(ctx, i, was.Slot)
		if now.Node == was.Node && silent == nil {
			continue
		}
		disks, err := c.SurveyDisks(ctx, i, false, SurveyTimeout)
		if err != nil {
			return err
		}
		if node := c.NodeName(ctx, was.Node); !hasDisk(disks.Disks, now, disk) {
			e := usererr.Errorf(api.ExitFailed, "the committed pack does not run, and %s stays with it: the earlier disk of replica %d, with any edits, is on %s, which no longer runs the replica", i.Name, was.Slot, node)
			return c.hintMoveBack(ctx, e, i, was.Slot, was.Node, "").Hint("then return to that disk: form manage disk restore %s %s", i.Name, disk)
		}
	}
	return nil
}
