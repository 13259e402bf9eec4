// Package checkpoints makes and deletes checkpoints, and returns replicas to them.
//
// A return is one signed order that names the release and its data (decision 41). A checkpoint stays on the
// instance's hosts, so it is no backup.
package checkpoints

import (
	"context"
	"crypto/rand"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/codes"
)

const (
	// beforePrefix starts the name of each checkpoint that has what a restore replaced.
	beforePrefix = "before-"
	// TakeoverPrefix starts the name of a checkpoint with the data that only a former holder had.
	TakeoverPrefix = beforePrefix + "takeover-"
)

// ReplacedName matches the checkpoints that a restore makes. A user may also start a name with beforePrefix.
var ReplacedName = regexp.MustCompile(`^` + beforePrefix + `(restore-)?\d{8}-\d{6}$`)

// VolumeReplicas returns the replicas that h names: one or all of one of the caller's instances. If
// none runs, it returns the stopped ones, which have volumes too.
func VolumeReplicas(c *client.Client, i api.Instance, h client.Ref) ([]api.Replica, error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	slots, err := c.ReachableReplicas(i, h)
	if err != nil {
		slots = slices.DeleteFunc(slices.Clone(i.Replicas), func(r api.Replica) bool {
			return r.Phase != string(crdt.ClaimStopped) || r.Live == "dead" || h.Slot >= 0 && r.Slot != h.Slot
		})
	}
	if len(slots) == 0 {
		return nil, err
	}
	return slots, nil
}

// Create saves the volumes of replicas under a name, and the disk of a single replica unless
// volumesOnly is set. The app keeps running.
func Create(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica, name string, volumesOnly bool) error {
	var leftOut Omission
	for _, r := range replicas {
		_, noDisk, err := Take(ctx, c, i, r, name, "form checkpoint create", volumesOnly)
		if err != nil {
			return err
		}
		if leftOut.Why == "" {
			leftOut = noDisk
		}
	}
	WarnLeftOut(ctx, "checkpoint", i.Name, leftOut)
	return nil
}

// NoteAbsentHosts names the present and former hosts of an instance that do not answer. They may have
// checkpoints that its replicas lack. It omits the nodes that NoteSilentNodes names for the survey.
func NoteAbsentHosts(ctx context.Context, c *client.Client, i api.Instance, noted client.DiskSurvey) error {
	all, err := c.SurveyDisks(ctx, i, true, client.BriefSurveyTimeout)
	if err != nil {
		return err
	}
	nodes, err := c.API().Nodes(ctx)
	if err != nil {
		return err
	}
	for _, n := range nodes {
		isHost := slices.Contains(appinfo.PresentHosts(i), n.Key) || slices.Contains(all.Down, n.Key)
		isAbsent := n.Live != "alive" || slices.Contains(all.Silent, n.Key)
		if isHost && isAbsent && !slices.Contains(noted.Silent, n.Key) && !slices.Contains(noted.Down, n.Key) {
			progress.Warn(ctx, client.KindSilent, "node %s does not answer; it may have more checkpoints", c.NodeName(ctx, n.Key))
		}
	}
	return nil
}

// Delete deletes a checkpoint of each replica that has it, also on former hosts. It fails if no
// node has it.
func Delete(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica, name string) error {
	survey, err := c.SurveyDisks(ctx, i, true, client.BriefSurveyTimeout)
	if err != nil {
		return err
	}
	places := slices.Clone(replicas)
	for _, d := range survey.Disks {
		at := slices.IndexFunc(replicas, func(r api.Replica) bool { return r.Slot == d.Slot })
		if d.State != api.DiskCheckpoint || d.Name != name || at < 0 || replicas[at].Node == d.Node {
			continue
		}
		// A standby follows its holder, unless only the standby has the checkpoint.
		onHolder := slices.ContainsFunc(survey.Disks, func(o client.NodeDisk) bool {
			return o.Node == replicas[at].Node && o.State == d.State && o.Slot == d.Slot && o.Name == name
		})
		if !onHolder || !slices.Contains(appinfo.PresentHosts(i), d.Node) {
			places = append(places, api.Replica{Node: d.Node, Slot: d.Slot})
		}
	}
	var missing error
	isFound := false
	for _, r := range places {
		switch err := Request(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: name}); {
		case err == nil:
			isFound = true
		case client.ExitCode(err) == api.ExitNotFound:
			missing = err
		default:
			return err
		}
	}
	if !isFound {
		return usererr.Errorf(api.ExitNotFound, "%w", missing).Hint("to list the checkpoints: {form checkpoint ls %s}", i.Name)
	}
	return nil
}

// Request sends req to a replica's node.
func Request(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, req api.CheckpointRequest) error {
	node, err := c.APIAboveFloor(ctx, r.Node)
	if err == nil {
		req.Slot = r.Slot
		err = node.Checkpoint(ctx, i.ID, req)
	}
	switch {
	case err == nil:
		return nil
	case r.Live == "dead" && (client.ExitCode(err) == api.ExitTimeout || client.ExitCode(err) == api.ExitUnreachable):
		return c.ExplainSilentNode(ctx, i, r, err)
	case codes.Of(err) == codes.VMEnded:
		return usererr.Errorf(api.ExitFailed, "the VM of %s/%d stopped or started while its data was being copied", i.Name, r.Slot).
			Hint("run the command again; to see why: {form events %s}", i.Name)
	case client.ExitCode(err) == api.ExitNotAllowed, errors.Is(err, client.ErrOutdated):
		return err // it has the better hint
	}
	return usererr.Errorf(client.ExitCode(err), "%s/%d on %s: %w", i.Name, r.Slot, c.NodeName(ctx, r.Node), err).
		Hint("to list the checkpoints: {form checkpoint ls %s}", i.Name).Hint("to delete one, add its name to: {form checkpoint rm %s}", i.Name)
}

// FindNamed lists the checkpoints of a replica whose names start with prefix.
func FindNamed(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, prefix string) ([]api.Disk, error) {
	list, err := c.DisksOn(ctx, r.Node, i.ID)
	return slices.DeleteFunc(list, func(d api.Disk) bool {
		return d.State != api.DiskCheckpoint || d.Slot != r.Slot || !strings.HasPrefix(d.Name, prefix)
	}), err
}

// StampedName returns a name that sorts by time. Its random end separates two of the same second.
func StampedName(prefix string, at time.Time) string {
	return prefix + at.UTC().Format("20060102-150405") + "-" + strings.ToLower(rand.Text()[:4])
}

// NoteRestoreContinues reports whether err only ended the caller's wait. If so, it tells the user
// that the nodes will finish the restore.
func NoteRestoreContinues(ctx context.Context, i api.Instance, err error) bool {
	if err == nil || ctx.Err() == nil && client.ExitCode(err) != api.ExitUnreachable {
		return false
	}
	progress.Note(ctx, client.KindRestore, "the restore continues without form: {form status %s}", i.Name)
	return true
}
