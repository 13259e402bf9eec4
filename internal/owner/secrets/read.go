package secrets

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/owner/edit"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
	storerun "github.com/formthefog/formation/store/run"
)

// ReadAll returns the secrets that the app or service gets, sorted by name. Bundled variables have
// their own names.
func ReadAll(ctx context.Context, c *client.Client, i api.Instance) ([]edit.Secret, error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	au, _, err := c.LoadSpec(ctx, i)
	if err != nil {
		return nil, err
	}
	serving, err := edit.LoadServing(ctx, c, au, i)
	if err != nil {
		return nil, err
	}
	opened, err := edit.OpenServing(c, serving)
	if err != nil {
		return nil, err
	}
	i.Pack = serving.Spec.Pack
	own, err := edit.KeepServiceSecrets(ctx, c, i, opened)
	if err != nil {
		return nil, err
	}
	all, parts := map[string]edit.Secret{}, map[string][]byte{}
	for _, s := range own {
		if s.Env && storerun.IsVariablesSecret(s.Name) {
			parts[s.Name] = s.Value
		} else if RefusePasswordSecret(i, s.Name) == nil {
			all[s.Name] = s
		}
	}
	bundle, err := storerun.UnpackVariables(parts)
	for _, entry := range bundle {
		if name, value, _ := strings.Cut(entry, "="); all[name].Name == "" { // as in the guest, a secret of its own wins
			all[name] = edit.Secret{Name: name, Value: []byte(value), Env: true}
		}
	}
	maps.DeleteFunc(all, func(name string, _ edit.Secret) bool { return storerun.BelongsToFurtherService(name) })
	return slices.SortedFunc(maps.Values(all), func(a, b edit.Secret) int { return cmp.Compare(a.Name, b.Name) }), err
}

// Read returns one result of ReadAll.
func Read(ctx context.Context, c *client.Client, i api.Instance, name string) (edit.Secret, error) {
	all, err := ReadAll(ctx, c, i)
	if err != nil {
		return edit.Secret{}, err
	}
	if at := slices.IndexFunc(all, func(s edit.Secret) bool { return s.Name == name }); at >= 0 {
		return all[at], nil
	}
	if _, isPlain := i.Spec.Env[name]; isPlain {
		return edit.Secret{}, usererr.Errorf(api.ExitNotFound, "the variable %.80q of %s is no secret", name, i.Name).Hint("to see it: {form inspect %s --json}", i.Name)
	}
	return edit.Secret{}, usererr.Errorf(api.ExitNotFound, "the app of %s gets no secret or variable %.80q", i.Name, name).Hint("to list them: {form secret ls %s}", i.Name)
}
