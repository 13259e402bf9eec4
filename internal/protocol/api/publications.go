package api

import (
	"context"
	"net/http"

	"github.com/formthefog/formation/crdt/stmt"
)

func (s *server) handlePublicationStatements(_ *http.Request, owner stmt.Key) (any, error) {
	_, raws := s.State.View().PublicationsBy(owner)
	return Statements{Owner: owner, Statements: append([][]byte{}, raws...)}, nil
}

// PublicationStatements returns the raw statements by which an owner has published or withdrawn packs.
// It needs plan.FeaturePublish.
func (c *Client) PublicationStatements(ctx context.Context, owner stmt.Key) ([][]byte, error) {
	s, err := get[Statements](ctx, c, "/v1/owners/"+owner.String()+"/publications")
	return s.Statements, err
}
