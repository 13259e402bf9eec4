package appdata

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func planNewCheckpoint(ctx context.Context, c *client.Client, i api.Instance, r CheckpointRequest) error {
	replicas, err := r.findReplicas(ctx, c, i)
	if err == nil {
		checkpoints.DescribeCreate(ctx, c, i, replicas)
	}
	return err
}

func planCheckpointDeletion(ctx context.Context, c *client.Client, i api.Instance, r CheckpointRequest) error {
	replicas, err := r.findReplicas(ctx, c, i)
	if err != nil {
		return err
	}
	return checkpoints.PlanDelete(ctx, c, i, replicas, r.Name)
}

func planScheduleEnd(ctx context.Context, c *client.Client, i api.Instance, _ Request) error {
	return backups.PlanEndSchedule(ctx, c, i)
}

func planSecretRemoval(ctx context.Context, c *client.Client, i api.Instance, r SecretRequest) error {
	return secrets.PlanChange(ctx, c, i, secrets.Change{Name: r.Name, Remove: true})
}

// planSecret ignores the value, which the page sends only with the change itself.
func planSecret(ctx context.Context, c *client.Client, i api.Instance, r SetSecretRequest) error {
	return secrets.PlanChange(ctx, c, i, secrets.Change{Name: r.Name, Env: r.Env})
}

func planSitePassword(ctx context.Context, _ *client.Client, i api.Instance, _ Request) error {
	secrets.DescribeSitePassword(ctx, i)
	return nil
}

func planOpenSite(ctx context.Context, _ *client.Client, i api.Instance, _ Request) error {
	secrets.DescribeOpenSite(ctx, i)
	return nil
}
