package api

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// SecretSalt lets a delegate compare a value with the sum that the owner signed. It also lets its
// holder test guesses, so only keys that can reach the value get it.
type SecretSalt struct {
	Name string `json:"name"`
	Salt []byte `json:"salt"`
}

// SecretSalts lists the salts of those secrets of an instance that the answering node can decrypt.
func (c *Client) SecretSalts(ctx context.Context, id string) ([]SecretSalt, error) {
	return get[[]SecretSalt](ctx, c, instancePath(id)+"/secrets/salts")
}

func (s *server) handleSecretSalts(_ *http.Request, spec appspec.Spec) (any, error) {
	out := []SecretSalt{}
	if s.SecretSalts != nil {
		salts := s.SecretSalts(spec.ID)
		for _, name := range slices.Sorted(maps.Keys(salts)) {
			out = append(out, SecretSalt{name, salts[name]})
		}
	}
	return out, nil
}

// Secrets lists an instance's secrets without their values. Only the owner may call it.
func (c *Client) Secrets(ctx context.Context, id string) ([]Secret, error) {
	return get[[]Secret](ctx, c, instancePath(id)+"/secrets")
}

func (s *server) handleSecrets(r *http.Request) (any, error) {
	v := s.State.View()
	spec, err := s.findOwnInstance(v, r)
	if err != nil {
		return nil, err
	}
	return SecretsOf(v, spec.ID), nil
}

// SecretsOf lists an instance's secrets without their values, sorted by name.
func SecretsOf(v *crdt.View, instance string) []Secret {
	out := []Secret{}
	for _, c := range v.Secrets(instance) {
		out = append(out, Secret{Name: c.Name, SetAt: time.Unix(c.SetAt, 0).UTC(), Env: c.Env, Nodes: append([]stmt.Key{}, c.To...)})
	}
	return out
}
