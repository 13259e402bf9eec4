package jobs

import (
	"context"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// PlanRemove tells what Remove would delete. It changes nothing.
func PlanRemove(ctx context.Context, i api.Instance, name string) error {
	at := slices.IndexFunc(i.Spec.Jobs, func(j api.Job) bool { return j.Name == name })
	switch {
	case at < 0:
		return unknownJob(i, name)
	case i.Spec.Jobs[at].FromPack:
		return packsJobError(i, name)
	}
	progress.Note(ctx, client.KindSettings, "the record of the runs of %s is deleted, with their output; a run that has started goes on", name)
	return nil
}
