package backups

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// PlanEndSchedule tells what EndSchedule would end, and where the backups stay. It changes nothing.
func PlanEndSchedule(ctx context.Context, c *client.Client, i api.Instance) error {
	s, err := LoadSchedule(ctx, c, i)
	if err == nil && s.Instance != "" {
		progress.Note(ctx, client.KindBackup, "%s gets no more backups; the swarm forgets the place %s and its keys, and the backups there stay", i.Name, s.Place.To)
	}
	return err
}
