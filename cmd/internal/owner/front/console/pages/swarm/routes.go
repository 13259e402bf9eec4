// Package swarm serves the console's pages about the whole swarm: the overview, the history and what a node's death would cause.
package swarm

import (
	"context"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/usage"
	"github.com/formthefog/formation/cmd/internal/owner/front/console/route"
)

// NodeRequest names a node.
type NodeRequest struct {
	Node string `json:"node"`
}

// Routes returns the calls of these pages.
func Routes(route.Machine) []route.Route {
	return []route.Route{
		route.SharedStream("swarm.follow", overview.Follow),
		route.Read("swarm.usage", func(ctx context.Context, c *client.Client, _ route.None) (usage.Loads[usage.NodeLoad], error) {
			return usage.Top(ctx, c, usage.Scope{})
		}),
		route.Read("swarm.duties", func(ctx context.Context, c *client.Client, _ route.None) ([]overview.Concern, error) {
			return overview.CheckDuties(ctx, c)
		}),
		route.Read("swarm.rights", func(ctx context.Context, c *client.Client, _ route.None) (client.Rights, error) { return c.Rights(ctx) }),
		route.Read("swarm.history", overview.History),
		route.Read("swarm.what-if", func(ctx context.Context, c *client.Client, r NodeRequest) (overview.Outcome, error) {
			return overview.WhatIf(ctx, c, r.Node)
		}),
	}
}
