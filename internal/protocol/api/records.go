package api

import (
	"context"
	"net/http"
	"net/url"

	"github.com/formthefog/formation/crdt/stmt"
)

func (s *server) handleRecordStatements(r *http.Request, owner stmt.Key) (any, error) {
	raws := s.State.View().RecordStatements(owner, r.URL.Query().Get("instance"))
	return Statements{Owner: owner, Statements: append([][]byte{}, raws...)}, nil
}

// RecordStatements returns the raw records of an instance's releases, or for "" those of the owner's deletions.
// It needs plan.FeatureRecords.
func (c *Client) RecordStatements(ctx context.Context, owner stmt.Key, instance string) ([][]byte, error) {
	s, err := get[Statements](ctx, c, "/v1/owners/"+owner.String()+"/records?instance="+url.QueryEscape(instance))
	return s.Statements, err
}
