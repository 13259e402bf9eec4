package appdata

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/console/route"
	"github.com/formthefog/formation/cmd/internal/packer"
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

// RollbackRequest has the step that the user has agreed to.
type RollbackRequest struct {
	Request
	Back    int    `json:"back"`
	Pack    string `json:"pack"`
	Volumes bool   `json:"volumes"`
}

func planRollback(ctx context.Context, c *client.Client, i api.Instance, r RollbackRequest) (client.RollbackStep, error) {
	return c.PlanRollback(ctx, client.RollbackRequest{Instance: i, Back: r.Back, Pack: r.Pack, Volumes: r.Volumes})
}

func rollBack(ctx context.Context, c *client.Client, i api.Instance, r RollbackRequest) (route.None, error) {
	client.NoteWholeVM(ctx, i)
	_, err := c.Rollback(ctx, client.RollbackRequest{Instance: i, Back: r.Back, Pack: r.Pack, Volumes: r.Volumes, Wait: true})
	return route.None{}, err
}
