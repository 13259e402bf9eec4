package ship

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/appinfo"
	"github.com/formthefog/formation/internal/text/progress"
)

// KindIgnored marks the warning about settings that an older node ignores.
const KindIgnored progress.Kind = "ignored-settings"

// NodesWithoutGuestSettings returns the live nodes that lack plan.FeatureGuestSettings.
func NodesWithoutGuestSettings(ctx context.Context, c *client.Client) (live []stmt.Key, err error) {
	nodes, err := c.API().Nodes(ctx)
	for _, n := range nodes {
		if n.Live != "dead" && !n.Supports(plan.FeatureGuestSettings) {
			live = append(live, n.Key)
		}
	}
	return live, err
}

// warnIgnoredSettings names the live nodes that would run a new pack without some of its settings.
func warnIgnoredSettings(ctx context.Context, c *client.Client, name string, p *Plan) {
	run := p.Root.Run
	var used []string
	for text, isSet := range map[string]bool{
		"stop timeout": run.StopTimeout > 0, "added hosts": len(run.Hosts) > 0, "sysctls": len(run.Sysctls) > 0,
		"host name": run.OwnHostname != "", "private files": run.PrivateFiles != "",
	} {
		if isSet {
			used = append(used, text)
		}
	}
	if len(used) == 0 || p.Before.Pack == p.Pack.String() {
		return
	}
	nodes, err := NodesWithoutGuestSettings(ctx, c)
	if err != nil {
		c.Logger().Debug("cannot look for older nodes", "err", err)
	}
	older := lists.Map(nodes, func(k stmt.Key) string { return c.NodeName(ctx, k) })
	if slices.Sort(used); len(older) > 0 {
		progress.Warn(ctx, KindIgnored, "on nodes with an older formd (%s), %s runs without its %s\nhint: upgrade formd on those nodes", appinfo.ListPaths(older), name, strings.Join(used, ", "))
	}
}
