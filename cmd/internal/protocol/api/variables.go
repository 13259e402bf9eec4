package api

import (
	"context"
	"maps"
	"net/http"

	"github.com/formthefog/formation/crdt/variable"
)

// VariableKey is a sealed value with the key that opens it.
type VariableKey struct {
	variable.Sealed
	Key variable.Key `json:"key"`
}

// VariableKeys are those of one instance, which need not exist yet.
type VariableKeys struct {
	Keys []VariableKey `json:"keys"`
}

// VariablesKept counts the keys that a node has accepted.
type VariablesKept struct {
	Count int `json:"count"`
}

// PutVariableKeys gives the node the keys of sealed variables, and returns when they are on its disk.
func (c *Client) PutVariableKeys(ctx context.Context, keys []VariableKey) error {
	_, err := send[VariablesKept](ctx, c, http.MethodPost, "/v1/variables/keys", VariableKeys{keys})
	return err
}

func (s *server) handleVariableKeys(r *http.Request, body VariableKeys) (any, error) {
	if s.PutVariableKeys == nil {
		return nil, Problemf(ExitNotFound, "this node keeps no variables")
	}
	return VariablesKept{len(body.Keys)}, s.PutVariableKeys(CallerOf(r.Context()).Owner, body.Keys)
}

// SplitVariables returns the plain and the sealed variables of a spec.
func SplitVariables(env map[string]string) (plain, sealed map[string]string) {
	plain, sealed = maps.Clone(env), maps.Clone(env)
	maps.DeleteFunc(plain, func(_, text string) bool { return variable.IsSealed(text) })
	maps.DeleteFunc(sealed, func(_, text string) bool { return !variable.IsSealed(text) })
	return plain, sealed
}

// AllVariables returns the plain and the sealed variables together, as the signed spec has them.
func (s Spec) AllVariables() map[string]string {
	all := map[string]string{}
	maps.Copy(all, s.Env)
	maps.Copy(all, s.SealedEnv)
	return all
}
