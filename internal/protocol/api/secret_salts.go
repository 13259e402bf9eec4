package api

import (
	"context"
	"maps"
	"net/http"
	"net/url"
	"slices"

	"github.com/formthefog/formation/crdt"
)

// SecretSalt lets a delegate compare a value with the sum that the owner signed. It also lets its
// holder test guesses, so only keys that can reach the value get it.
type SecretSalt struct {
	Name string `json:"name"`
	Salt []byte `json:"salt"`
}

// SecretSalts lists the salts of those secrets of an instance that the answering node can decrypt.
func (c *Client) SecretSalts(ctx context.Context, id string) ([]SecretSalt, error) {
	return get[[]SecretSalt](ctx, c, "/v1/instances/"+url.PathEscape(id)+"/secrets/salts")
}

func (s *server) handleSecretSalts(_ *http.Request, spec crdt.Spec) (any, error) {
	out := []SecretSalt{}
	if s.SecretSalts != nil {
		salts := s.SecretSalts(spec.ID)
		for _, name := range slices.Sorted(maps.Keys(salts)) {
			out = append(out, SecretSalt{name, salts[name]})
		}
	}
	return out, nil
}
