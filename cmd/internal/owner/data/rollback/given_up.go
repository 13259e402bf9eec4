package rollback

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
)

// failsAfterGivingUp reports whether the owner has given up an undone release, and the one that returned does not run.
// The volumes still have what the undone release wrote, such as a new schema.
func failsAfterGivingUp(st *edit.State) bool {
	latest := st.History.Latest()
	ready, _ := appinfo.Readiness(st.Instance)
	return latest.Verb == edit.VerbRollback && latest.AfterFailure && !st.Serving.IsFallback && ready == 0 && !appinfo.IsStopped(st.Instance)
}

// planReturnOfVolumes keeps the release, and gives it the data that it had before the undone one started.
func planReturnOfVolumes(ctx context.Context, c *client.Client, st *edit.State) (*ReleasePlan, error) {
	disks, err := c.SurveyDisks(ctx, st.Instance, false, client.SurveyTimeout)
	if err != nil {
		return nil, err
	}
	saved := slices.DeleteFunc(disks.Disks, func(d client.NodeDisk) bool { return d.State != api.DiskCheckpoint || !d.BeforeRelease })
	p := &ReleasePlan{Disks: DisksStay, Changes: []release.Change{}, KeptSecrets: []string{}, returnsData: true}
	p.Release, p.Pack, p.checkpoints = st.History.Latest().Number, st.Spec.Pack, latestCheckpoints(saved, st.Spec.Pack)
	p.VolumesAt = oldestCheckpointTime(st.Instance, p.checkpoints)
	if err := refuseSeveralTries(ctx, c, st, p.checkpoints, saved); err != nil {
		return nil, err
	}
	return p, checkpoints.CheckVolumeRollback(st.Instance, p.checkpoints, disks.Silent...)
}
