package await

import (
	"context"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/owner/owndomain"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
)

// ReviveDomainsForOlderNodes follows a wait that has ended with an undone release. Nodes without plan.FeatureRecords
// skip former domains, so it signs them as current ones. It only warns if that fails. shipped may be nil.
func ReviveDomainsForOlderNodes(ctx context.Context, c *client.Client, i api.Instance, shipped *Shipped) {
	if i.Code != codes.Undone || shipped == nil || slices.Equal(shipped.After.Domains, policy.CurrentDomains(shipped.After.Domains)) {
		return
	}
	nodes, err := c.API().Nodes(ctx)
	if err == nil && len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n api.Node) bool { return !n.Supports(plan.FeatureRecords) }) {
		return
	}
	var domains []string
	err = edit.SignNext(ctx, c, i, edit.Edit{
		Check: func(st *edit.State) (err error) {
			if !st.Spec.HasFallback() || st.Spec.Fallback.From != shipped.After.Fallback.From {
				return edit.ErrStalePlan
			}
			domains, err = edit.ReviveFormerDomains(ctx, c, st.Spec, st.Author.Instances())
			return err
		},
		Change: func(s *crdt.Spec) { s.Domains = policy.CurrentDomains(domains) },
	})
	if err != nil {
		progress.Warn(ctx, owndomain.Kind, "older nodes do not serve the earlier domains of %s: %v\nhint: {form disk rollback %[1]s}", i.Name, err)
	}
}
