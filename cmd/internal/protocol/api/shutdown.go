package api

import (
	"context"
	"net/http"
)

// ShutdownRequest is POST /v1/node/shutdown. Unix socket only.
type ShutdownRequest struct {
	// Data is the data directory of the node that the caller means. Another node refuses.
	Data string `json:"data"`
	// MoveSeconds limits the time for moving replicas with copies away. 0 moves none.
	MoveSeconds uint16 `json:"move_seconds"`
}

// Shutdown is the answer to a ShutdownRequest. The node then shuts its VMs down, and formd ends.
type Shutdown struct {
	Replicas []Departure `json:"replicas"` // those that the node has tried to move
}

// Departure tells where a replica runs after its node has tried to move it.
type Departure struct {
	Name string `json:"name"`
	Slot int    `json:"slot"`
	To   string `json:"to,omitempty"` // the name of the other node; empty: none runs it
}

func (s *server) handleShutdown(r *http.Request, req ShutdownRequest) (any, error) {
	return s.Operator.ShutDown(r.Context(), req)
}

// ShutDown prepares the answering node for the shutdown of its host.
func (c *Client) ShutDown(ctx context.Context, r ShutdownRequest) (Shutdown, error) {
	return send[Shutdown](ctx, c, http.MethodPost, "/v1/node/shutdown", r)
}
