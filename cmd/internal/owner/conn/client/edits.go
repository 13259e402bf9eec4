package client

import (
	"maps"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
)

// Edits are changes to a map.
type Edits struct {
	Set  map[string]string
	Drop []string
}

// ApplyTo returns an edited copy of old.
func (e Edits) ApplyTo(old map[string]string) map[string]string {
	out := maps.Clone(old)
	if out == nil {
		out = map[string]string{}
	}
	for _, k := range e.Drop {
		delete(out, k)
	}
	maps.Copy(out, e.Set)
	return out
}

// Check returns a usage error for the first value to set that is not valid.
func (e Edits) Check(flag string, valid func(k, v string) error) error {
	for _, k := range slices.Sorted(maps.Keys(e.Set)) {
		if err := valid(k, e.Set[k]); err != nil {
			return usererr.Errorf(api.ExitUsage, "%s: %w", flag, err)
		}
	}
	return nil
}
