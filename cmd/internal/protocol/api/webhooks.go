package api

import (
	"context"
	"net/http"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// WebhookTrial asks a node whether it can reach a URL.
type WebhookTrial struct {
	URL  string `json:"url"`
	Send bool   `json:"send,omitempty"` // a test message; otherwise the node only connects
}

func (s *server) handleSealedStatements(_ *http.Request, owner stmt.Key) (any, error) {
	_, raws := s.State.View().SealedBy(owner)
	return Statements{Owner: owner, Statements: lists.OrEmpty(raws)}, nil
}

// SealedStatements returns the raw statements with an owner's webhooks and certificates.
func (c *Client) SealedStatements(ctx context.Context, owner stmt.Key) ([][]byte, error) {
	s, err := get[Statements](ctx, c, "/v1/owners/"+owner.String()+"/sealed")
	return s.Statements, err
}

func (s *server) handleWebhookTrial(r *http.Request, trial WebhookTrial) (any, error) {
	if s.TryWebhook == nil {
		return nil, Problemf(ExitFailed, "this node calls no webhooks")
	}
	return struct{}{}, s.TryWebhook(r.Context(), CallerOf(r.Context()).Owner, trial)
}

// TryWebhook fails unless the answering node reaches a URL. The exit code is ExitNotAllowed if its operator forbids that.
func (c *Client) TryWebhook(ctx context.Context, trial WebhookTrial) error {
	_, err := send[struct{}](ctx, c, http.MethodPost, "/v1/webhooks/try", trial)
	return err
}

// NewReader returns a function that gives a node its own answers about the nodes, and about an owner's instances.
func NewReader(c Config, self stmt.Key) func(owner stmt.Key) ([]Node, []Instance) {
	s := newServer(c)
	return func(owner stmt.Key) (nodes []Node, instances []Instance) {
		v := s.State.View()
		for _, n := range v.Nodes() {
			nodes = append(nodes, s.describeNode(v, withoutDetails(n), self))
		}
		for _, spec := range v.InstancesOf(owner) {
			instances = append(instances, s.convertInstance(v, spec, s.Now()))
		}
		return nodes, instances
	}
}
