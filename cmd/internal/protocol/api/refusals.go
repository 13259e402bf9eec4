package api

import (
	"context"
	"net/http"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// Refusal is an operator's decision not to run or serve one instance, or else all of an owner's.
type Refusal struct {
	Owner    stmt.Key  `json:"owner"`
	Instance string    `json:"instance,omitempty"`
	Name     string    `json:"name,omitempty"` // of the instance
	Reason   string    `json:"reason"`
	Since    time.Time `json:"since"`
}

// RefuseRequest is POST /v1/node/refusals. Unix socket only.
type RefuseRequest struct {
	Owner    stmt.Key `json:"owner"`
	Instance string   `json:"instance,omitempty"`
	Reason   string   `json:"reason,omitempty"`
	Undo     bool     `json:"undo,omitempty"`
}

// Refused is the answer to a RefuseRequest.
type Refused struct {
	Refusal Refusal `json:"refusal"`
	Undone  bool    `json:"undone"`
	// Stopped lists the replicas that ran on the node, as NAME/SLOT; never null.
	Stopped []string `json:"stopped"`
}

// Refusals are those of the node's operator.
type Refusals interface {
	// List returns them, newest first; never nil.
	List() []Refusal
	// Refuse returns when the refused replicas have stopped.
	Refuse(ctx context.Context, r RefuseRequest) (Refused, error)
}

func (s *server) handleRefusals(*http.Request) (any, error) {
	return s.Refusals.List(), nil
}

func (s *server) handleRefuse(r *http.Request, req RefuseRequest) (any, error) {
	return s.Refusals.Refuse(r.Context(), req)
}

// Refusals lists what the answering node's operator refuses.
func (c *Client) Refusals(ctx context.Context) ([]Refusal, error) {
	return get[[]Refusal](ctx, c, "/v1/node/refusals")
}

// Refuse adds or undoes a refusal of the answering node.
func (c *Client) Refuse(ctx context.Context, r RefuseRequest) (Refused, error) {
	return send[Refused](ctx, c, http.MethodPost, "/v1/node/refusals", r)
}
