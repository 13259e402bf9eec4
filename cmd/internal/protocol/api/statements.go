package api

import (
	"context"
	"net/http"
	"net/url"

	"github.com/formthefog/formation/crdt/stmt"
)

func (s *server) handlePublicationStatements(_ *http.Request, owner stmt.Key) (any, error) {
	_, raws := s.State.View().PublicationsBy(owner)
	return Statements{Owner: owner, Statements: append([][]byte{}, raws...)}, nil
}

// PublicationStatements returns the raw statements by which an owner has published or withdrawn packs.
func (c *Client) PublicationStatements(ctx context.Context, owner stmt.Key) ([][]byte, error) {
	s, err := get[Statements](ctx, c, "/v1/owners/"+owner.String()+"/publications")
	return s.Statements, err
}

func (s *server) handleRecordStatements(r *http.Request, owner stmt.Key) (any, error) {
	raws := s.State.View().RecordStatements(owner, r.URL.Query().Get("instance"))
	return Statements{Owner: owner, Statements: append([][]byte{}, raws...)}, nil
}

// RecordStatements returns the raw records of an instance's releases, or for "" those of the owner's deletions.
func (c *Client) RecordStatements(ctx context.Context, owner stmt.Key, instance string) ([][]byte, error) {
	s, err := get[Statements](ctx, c, "/v1/owners/"+owner.String()+"/records?instance="+url.QueryEscape(instance))
	return s.Statements, err
}

func (s *server) handleOwnerStatements(_ *http.Request, owner stmt.Key) (any, error) {
	return Statements{Owner: owner, Statements: append([][]byte{}, s.Statements.OwnerStatements(owner)...), Budget: s.State.View().Budget(owner)}, nil
}

// OwnerStatements returns an owner's raw statements, for authors.New.
func (c *Client) OwnerStatements(ctx context.Context, owner stmt.Key) ([][]byte, error) {
	s, err := c.OwnerState(ctx, owner)
	return s.Statements, err
}

// OwnerState is OwnerStatements with the owner's budget.
func (c *Client) OwnerState(ctx context.Context, owner stmt.Key) (Statements, error) {
	return get[Statements](ctx, c, "/v1/owners/"+url.PathEscape(owner.String())+"/statements")
}

func (s *server) handleMeshStatements(_ *http.Request, owner stmt.Key) (any, error) {
	return Statements{Owner: owner, Statements: append([][]byte{}, s.Statements.DeviceStatements(owner)...)}, nil
}

// MeshStatements returns the raw statements that identify an owner's peers on the mesh. The caller
// must verify them, and the answering node may have omitted some.
func (c *Client) MeshStatements(ctx context.Context, owner stmt.Key) ([][]byte, error) {
	s, err := get[Statements](ctx, c, "/v1/owners/"+url.PathEscape(owner.String())+"/mesh")
	return s.Statements, err
}

func (s *server) handleClaimStatements(r *http.Request) (any, error) {
	spec, err := s.findInstance(s.State.View(), r)
	if err != nil {
		return nil, err
	}
	return Statements{Owner: spec.Owner, Statements: append([][]byte{}, s.Statements.ClaimStatements(spec.ID)...)}, nil
}

// ClaimStatements returns the raw claims on an instance, for crdt.State.Apply. It includes the
// statements which prove that the authors are nodes.
func (c *Client) ClaimStatements(ctx context.Context, id string) ([][]byte, error) {
	out, err := get[Statements](ctx, c, instancePath(id)+"/claims")
	return out.Statements, err
}

func (s *server) handleVouchStatements(_ *http.Request, by stmt.Key) (any, error) {
	return Statements{Owner: by, Statements: append([][]byte{}, s.State.View().VouchStatements(by)...)}, nil
}

// VouchStatements returns the raw vouches that a key has signed.
func (c *Client) VouchStatements(ctx context.Context, by stmt.Key) ([][]byte, error) {
	s, err := get[Statements](ctx, c, "/v1/owners/"+by.String()+"/vouches")
	return s.Statements, err
}
