package appdata

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/rollback"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/pages/planned"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/internal/lists"
)

func listReleases(ctx context.Context, c *client.Client, i api.Instance, _ Request) ([]rollback.Release, error) {
	return rollback.Releases(ctx, c, i)
}

// DiffRequest has the CIDs of two packs.
type DiffRequest struct {
	From string `json:"from"`
	To   string `json:"to"`
}

func diffReleases(ctx context.Context, c *client.Client, r DiffRequest) (packer.Diff, error) {
	return rollback.DiffPacks(ctx, c, r.From, r.To)
}

// RollbackRequest has the release that the user has agreed to.
type RollbackRequest struct {
	Request
	Release int  `json:"release"`
	Volumes bool `json:"volumes"`
}

// RollbackPlan is the plan of a rollback in words.
type RollbackPlan struct {
	Plan          planned.Plan `json:"plan"`
	Changes       []string     `json:"changes"` // the plan names only the first ones
	ReplacesDisk  bool         `json:"replaces_disk"`
	HasCheckpoint bool         `json:"has_checkpoint"` // the volumes could return too
}

func planRollback(ctx context.Context, c *client.Client, i api.Instance, r RollbackRequest) (shown RollbackPlan, err error) {
	request := rollback.ReleaseRequest{Instance: i, Release: r.Release, Volumes: r.Volumes}
	shown.Plan, err = planned.Collect(ctx, func(ctx context.Context) error {
		p, err := rollback.PlanToRelease(ctx, c, request)
		if err != nil {
			return err
		}
		p.Describe(ctx, request)
		shown.Changes = lists.OrEmpty(lists.Map(p.Changes, release.Change.String))
		shown.ReplacesDisk, shown.HasCheckpoint = p.Disks != rollback.DisksStay, p.VolumesAt != nil
		return nil
	})
	return shown, err
}

func rollBack(ctx context.Context, c *client.Client, i api.Instance, r RollbackRequest) (route.None, error) {
	client.NoteWholeVM(ctx, i)
	_, err := rollback.ToRelease(ctx, c, rollback.ReleaseRequest{Instance: i, Release: r.Release, Volumes: r.Volumes, Wait: true})
	return route.None{}, err
}
