package rollback

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
)

// Describe tells what ToRelease would report for this plan, and which data would stay.
func (p *ReleasePlan) Describe(ctx context.Context, r ReleaseRequest) {
	name := r.Instance.Name
	p.report(ctx, name)
	if p.Disks == DisksStay && !r.Volumes {
		progress.Note(ctx, client.KindDisk, "%s keeps its present disk", name)
	}
	if r.Volumes {
		progress.Note(ctx, client.KindDisk, "the data of %s returns to its last checkpoint of that release, from %s; the present data becomes a checkpoint",
			name, phrase.Time(p.VolumesAt))
	} else if appinfo.HasVolumes(r.Instance) {
		progress.Note(ctx, client.KindDisk, "the volumes of %s keep their present content", name)
	}
}
