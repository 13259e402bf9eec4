package appdata

import (
	"context"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/console/route"
	"github.com/formthefog/formation/internal/packing/packer"
	"github.com/formthefog/formation/internal/protocol/api"
)

func listReleases(ctx context.Context, c *client.Client, i api.Instance, _ Request) ([]client.Release, error) {
	return c.Releases(ctx, i)
}

// DiffRequest has the CIDs of two packs.
type DiffRequest struct {
	From string `json:"from"`
	To   string `json:"to"`
}

func diffReleases(ctx context.Context, c *client.Client, r DiffRequest) (packer.Diff, error) {
	return c.DiffPacks(ctx, r.From, r.To)
}

// RollbackRequest has the release that the user has agreed to.
type RollbackRequest struct {
	Request
	Release int  `json:"release"`
	Volumes bool `json:"volumes"`
}

// RollbackPlan is a plan with its changes in words.
type RollbackPlan struct {
	client.ReturnPlan
	Lines []string `json:"lines"`
}

func planRollback(ctx context.Context, c *client.Client, i api.Instance, r RollbackRequest) (RollbackPlan, error) {
	p, err := c.PlanReturn(ctx, client.ReturnRequest{Instance: i, Release: r.Release, Volumes: r.Volumes})
	if err != nil {
		return RollbackPlan{}, err
	}
	out := RollbackPlan{*p, []string{}}
	for _, change := range p.Changes {
		out.Lines = append(out.Lines, change.String())
	}
	return out, nil
}

func rollBack(ctx context.Context, c *client.Client, i api.Instance, r RollbackRequest) (route.None, error) {
	client.NoteWholeVM(ctx, i)
	_, err := c.Return(ctx, client.ReturnRequest{Instance: i, Release: r.Release, Volumes: r.Volumes, Wait: true})
	return route.None{}, err
}
