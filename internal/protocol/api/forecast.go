package api

import (
	"context"
	"net/http"

	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
)

// handleWhatIf answers from public statements and this node's probes, which every member can read.
func (s *server) handleWhatIf(r *http.Request, node stmt.Key) (any, error) {
	s.forecasts.Lock()
	defer s.forecasts.Unlock()
	v := s.State.View()
	switch _, known := v.Node(node); {
	case r.Context().Err() != nil:
		return nil, r.Context().Err()
	case !known:
		return nil, Problemf(ExitNotFound, "no node %s in the swarm", node).WithHint("to list the nodes: form node ls")
	case s.World == nil:
		return nil, Problemf(ExitNotFound, "this node makes no forecasts")
	}
	return s.World(v).ForecastDeath(node), nil
}

// WhatIf returns what the death of a node would cause. The answering node must have plan.FeatureOverview.
func (c *Client) WhatIf(ctx context.Context, node stmt.Key) (plan.Forecast, error) {
	return get[plan.Forecast](ctx, c, "/v1/nodes/"+node.String()+"/what-if")
}
