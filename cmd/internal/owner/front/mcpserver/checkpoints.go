package mcpserver

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
)

// The server makes two series of checkpoints: before disks are replaced, and before commands. It keeps
// checkpointsKept of each, because a replica may have only 16 checkpoints.
const (
	aiAgentPrefix   = "agent-"
	execPrefix      = aiAgentPrefix + "exec-"
	checkpointsKept = 3
	stampLayout     = "20060102-150405.000"
	// One checkpoint serves the commands of execInterval.
	execInterval = 10 * time.Minute
)

var checkpointName = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,39}$`)

// madeAt returns the time in the name of a checkpoint, if the checkpoint belongs to the series with this prefix.
func madeAt(prefix, name string) (_ time.Time, ok bool) {
	stamp, ok := strings.CutPrefix(name, prefix)
	at, err := time.Parse(stampLayout, stamp)
	return at, ok && err == nil
}

// planCheckpoint returns the replicas that have data and can give a checkpoint. Its sentence tells the person
// what the checkpoint has, and what it lacks.
func planCheckpoint(i api.Instance, survey client.DiskSurvey, rights client.Rights) (replicas []api.Replica, sentence string) {
	if !rights.Volumes {
		return nil, "No checkpoint is made, because the agent's key may not make one."
	}
	var lacking []string
	for _, slot := range slotsWithData(i, survey) {
		at := slices.IndexFunc(i.Replicas, func(r api.Replica) bool {
			return r.Slot == slot && r.Live != "dead" && !slices.Contains(survey.Silent, r.Node) &&
				(appinfo.ReplicaRank(r) < appinfo.NotRunning || r.Phase == string(crdt.ClaimStopped))
		})
		switch {
		case at < 0:
			lacking = append(lacking, fmt.Sprintf("%s/%d", wholeName(i), slot))
		case i.Desired.Replicas == 1 || slices.ContainsFunc(i.Replicas, appinfo.HasWrittenData) ||
			slices.ContainsFunc(survey.Disks, func(d client.NodeDisk) bool { return d.State == api.DiskVolumes && d.Slot == slot }):
			replicas = append(replicas, i.Replicas[at])
		}
	}
	var sentences []string
	switch {
	case len(replicas) > 0:
		sentences = append(sentences, "A checkpoint is made first; if that fails, nothing changes.")
	case len(lacking) == 0:
		sentences = append(sentences, "No checkpoint is made, because no replica has reported data.")
	}
	if len(lacking) > 0 {
		sentences = append(sentences, fmt.Sprintf("No checkpoint is made of %s, whose VM does not run or whose node does not answer.", strings.Join(lacking, ", ")))
	}
	return replicas, strings.Join(sentences, " ")
}

// makeCheckpoint adds a checkpoint to a series, for all of the replicas or for none.
func makeCheckpoint(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica, prefix string) (name string, err error) {
	name = prefix + time.Now().UTC().Format(stampLayout)
	for n := range replicas {
		if err := checkpoints.Create(ctx, c, i, replicas[n:n+1], name, i.Desired.Replicas > 1); err != nil {
			dropNeedless(ctx, c, i, replicas[:n], name)
			return "", err
		}
	}
	return name, nil
}

// dropNeedless deletes the checkpoint of a change that was not made, so that it displaces no other.
func dropNeedless(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica, name string) {
	if len(replicas) == 0 {
		return
	}
	if err := checkpoints.Delete(ctx, c, i, replicas, name); err != nil {
		progress.Warn(ctx, client.KindDisk, "the needless checkpoint %s remains: %v\nhint: {form checkpoint rm %s %[1]s}", name, err, wholeName(i))
	}
}

// pruneSeries deletes the checkpoints of a series that the replicas no longer need.
func pruneSeries(ctx context.Context, c *client.Client, i api.Instance, replicas []api.Replica, prefix string) {
	survey, err := c.SurveyDisks(ctx, i, false, client.SurveyTimeout)
	for _, r := range replicas {
		var names []string
		for _, d := range survey.Disks {
			if d.State == api.DiskCheckpoint && d.Slot == r.Slot {
				names = append(names, d.Name)
			}
		}
		for _, old := range surplusOf(prefix, names, time.Now()) {
			err = errors.Join(err, checkpoints.Delete(ctx, c, i, []api.Replica{r}, old))
		}
	}
	if err != nil {
		progress.Warn(ctx, client.KindDisk, "older checkpoints named %s… remain: %v", prefix, err)
	}
}

// surplusOf returns the names in a series that exceed checkpointsKept. Of those before commands, the first of the last
// 24 hours stays, because an AI agent may go on working for hours after its mistake.
func surplusOf(prefix string, names []string, now time.Time) []string {
	names = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(names))), func(name string) bool {
		_, ok := madeAt(prefix, name)
		return !ok
	})
	surplus := max(0, len(names)-checkpointsKept)
	first := slices.IndexFunc(names, func(name string) bool {
		at, _ := madeAt(prefix, name)
		return now.Sub(at) < 24*time.Hour
	})
	if prefix == execPrefix && first >= 0 {
		names = slices.Delete(names, first, min(first+1, len(names)))
	}
	return names[:surplus]
}

// checkpointBeforeCommand makes sure that the replicas which may run a command have a recent checkpoint, as far
// as the key and the replicas allow one.
func (s *Server) checkpointBeforeCommand(ctx context.Context, c *client.Client, i api.Instance, h client.Ref) error {
	targets, err := c.ReachableReplicas(i, h)
	if err != nil {
		return err
	}
	rights, err := c.Rights(ctx)
	if err != nil || !rights.Volumes {
		return err
	}
	select { // commands that start together share one checkpoint
	case s.execTurn <- struct{}{}:
		defer func() { <-s.execTurn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	survey, err := c.SurveyDisks(ctx, i, false, client.SurveyTimeout)
	if err != nil {
		return err
	}
	replicas, _ := planCheckpoint(i, survey, rights)
	replicas = slices.DeleteFunc(replicas, func(r api.Replica) bool {
		return !slices.ContainsFunc(targets, func(t api.Replica) bool { return t.Slot == r.Slot }) || slices.ContainsFunc(survey.Disks, func(d client.NodeDisk) bool {
			at, ok := madeAt(execPrefix, d.Name)
			return ok && d.State == api.DiskCheckpoint && d.Slot == r.Slot && d.Pack == r.Pack && time.Since(at) < execInterval
		})
	})
	if len(replicas) == 0 {
		return nil
	}
	name, err := makeCheckpoint(ctx, c, i, replicas, execPrefix)
	if err != nil {
		return checkpointFailure{err}
	}
	progress.Note(ctx, client.KindDisk, "checkpoint %s has the data from before this command", name)
	pruneSeries(ctx, c, i, replicas, execPrefix)
	return nil
}

// checkpointFailure is the error of a checkpoint that should have been possible.
type checkpointFailure struct{ error }

func (f checkpointFailure) Unwrap() error { return f.error }

// stoppedBy explains that a change was not made, because its data could not be saved. It keeps the hints of err.
func stoppedBy(err error, what string) *usererr.Error {
	text, hints, code := client.Explain(err)
	e := usererr.Errorf(code, "%w, because %s: %s", client.ErrUnchanged, what, text)
	e.Hints = slices.Clone(hints)
	return e
}

func checkpointsOf(survey client.DiskSurvey, wanted func(name string) bool) []client.NodeDisk {
	return slices.DeleteFunc(slices.Clone(survey.Disks), func(d client.NodeDisk) bool { return d.State != api.DiskCheckpoint || !wanted(d.Name) })
}
