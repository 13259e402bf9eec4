package ship

import (
	"context"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/text/progress"
)

// WarnPlannedQuota warns if a plan would exceed the owner's quota, and describes each exceeded limit. It is for a
// front end that shows the plan; after Apply, the instance's status tells the same.
func WarnPlannedQuota(ctx context.Context, c *client.Client, p *Plan) (over []string) {
	limits, effect, err := edit.PredictQuota(ctx, c, p.withKeptSize())
	if err != nil {
		progress.Warn(ctx, client.KindQuota, "the quota is unknown: %v", err)
	} else if over = edit.ExceededLimits(effect.Needs, limits); len(over) > 0 {
		progress.Warn(ctx, client.KindQuota, "with this release of %s, the owner needs %s; replicas over the quota do not start, or keep their old size\n"+
			"hint: %s", p.After.Name, strings.Join(over, ", "), edit.QuotaRemedy)
	}
	return over
}

// withKeptSize returns the planned spec with the size that its replicas would really have.
func (p *Plan) withKeptSize() crdt.Spec {
	s := p.After
	s.DiskBytes = max(s.DiskBytes, p.keptSize)
	return s
}
