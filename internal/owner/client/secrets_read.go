package client

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
	storerun "github.com/formthefog/formation/store/run"
)

// OpenServing decrypts the secrets that a release's guests get. It needs the owner's own key, and no VM.
func (c *Client) OpenServing(s Serving) ([]Secret, error) {
	limited, err := c.hasLimitedKey()
	if limited {
		err = usererr.Errorf(api.ExitNotAllowed, "a limited key cannot read the secrets of %s", s.Spec.Name).Hint(useOwnersKey)
	}
	if err := cmp.Or(err, s.RequireSecrets()); err != nil {
		return nil, err
	}
	return c.openSecrets(s.Secrets)
}

// MapSecrets returns the values of opened secrets by name.
func MapSecrets(list []Secret) map[string][]byte {
	values := map[string][]byte{}
	for _, s := range list {
		values[s.Name] = s.Value
	}
	return values
}

// bundledIn returns the variables in the bundle among opened secrets. As for a guest, a partial bundle has none.
func bundledIn(list []Secret) map[string]string {
	parts, vars := map[string][]byte{}, map[string]string{}
	for _, s := range list {
		if !s.Remove && storerun.IsVariablesSecret(s.Name) {
			parts[s.Name] = s.Value
		}
	}
	entries, _ := storerun.UnpackVariables(parts)
	for _, entry := range entries {
		name, value, _ := strings.Cut(entry, "=")
		vars[name] = value
	}
	return vars
}

// openBundle is bundledIn for encrypted secrets.
func (c *Client) openBundle(secrets []crdt.Secret) (map[string]string, error) {
	opened, err := c.openSecrets(slices.DeleteFunc(slices.Clone(secrets), func(s crdt.Secret) bool { return !storerun.IsVariablesSecret(s.Name) }))
	return bundledIn(opened), err
}

// ReadSecrets returns the secrets that the app or service gets, sorted by name. Bundled variables have
// their own names.
func (c *Client) ReadSecrets(ctx context.Context, i api.Instance) ([]Secret, error) {
	if err := c.RequireOwner(i); err != nil {
		return nil, err
	}
	au, _, err := c.loadSpec(ctx, i)
	if err != nil {
		return nil, err
	}
	serving, err := c.Serving(ctx, au, i)
	if err != nil {
		return nil, err
	}
	opened, err := c.OpenServing(serving)
	if err != nil {
		return nil, err
	}
	i.Pack = serving.Spec.Pack
	own, err := c.keepServiceSecrets(ctx, i, opened)
	if err != nil {
		return nil, err
	}
	all, parts := map[string]Secret{}, map[string][]byte{}
	for _, s := range own {
		if s.Env && storerun.IsVariablesSecret(s.Name) {
			parts[s.Name] = s.Value
		} else if refusePasswordSecret(i, s.Name) == nil {
			all[s.Name] = s
		}
	}
	bundle, err := storerun.UnpackVariables(parts)
	for _, entry := range bundle {
		if name, value, _ := strings.Cut(entry, "="); all[name].Name == "" { // as in the guest, a secret of its own wins
			all[name] = Secret{Name: name, Value: []byte(value), Env: true}
		}
	}
	maps.DeleteFunc(all, func(name string, _ Secret) bool { return storerun.BelongsToFurtherService(name) })
	return slices.SortedFunc(maps.Values(all), func(a, b Secret) int { return cmp.Compare(a.Name, b.Name) }), err
}

// ReadSecret returns one result of ReadSecrets.
func (c *Client) ReadSecret(ctx context.Context, i api.Instance, name string) (Secret, error) {
	all, err := c.ReadSecrets(ctx, i)
	if err != nil {
		return Secret{}, err
	}
	if at := slices.IndexFunc(all, func(s Secret) bool { return s.Name == name }); at >= 0 {
		return all[at], nil
	}
	if _, isPlain := i.Spec.Env[name]; isPlain {
		return Secret{}, usererr.Errorf(api.ExitNotFound, "the variable %.80q of %s is no secret", name, i.Name).Hint("to see it: form manage inspect %s --json", i.Name)
	}
	return Secret{}, usererr.Errorf(api.ExitNotFound, "the app of %s gets no secret or variable %.80q", i.Name, name).Hint("to list them: form secret ls %s", i.Name)
}
