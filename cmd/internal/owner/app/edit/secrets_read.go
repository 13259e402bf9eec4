package edit

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// OpenServing decrypts the secrets that a release's guests get. It needs the owner's own key, and no VM.
func OpenServing(c *client.Client, s Serving) ([]Secret, error) {
	limited, err := c.HasLimitedKey()
	if limited {
		err = usererr.Errorf(api.ExitNotAllowed, "a limited key cannot read the secrets of %s", s.Spec.Name).Hint(client.UseOwnersKey)
	}
	if err := cmp.Or(err, s.RequireSecrets()); err != nil {
		return nil, err
	}
	return OpenSecrets(c, s.Secrets)
}

// MapSecrets returns the values of opened secrets by name.
func MapSecrets(list []Secret) map[string][]byte {
	values := map[string][]byte{}
	for _, s := range list {
		values[s.Name] = s.Value
	}
	return values
}

// BundledIn returns the variables in the bundle among opened secrets. As for a guest, a partial bundle has none.
func BundledIn(list []Secret) map[string]string {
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

// OpenBundle is BundledIn for encrypted secrets.
func OpenBundle(c *client.Client, secrets []crdt.Secret) (map[string]string, error) {
	opened, err := OpenSecrets(c, slices.DeleteFunc(slices.Clone(secrets), func(s crdt.Secret) bool { return !storerun.IsVariablesSecret(s.Name) }))
	return BundledIn(opened), err
}

// KeepServiceSecrets reduces the secrets of an instance to those of the service that i names.
func KeepServiceSecrets(ctx context.Context, c *client.Client, i api.Instance, all []Secret) (out []Secret, err error) {
	if i.Service == "" || i.Name == i.RunsIn {
		return all, nil // its agent ignores those of the others
	}
	var files []string
	if err := c.WithStore(ctx, func(s *store.Store) error {
		root, err := guests.ReadService(ctx, c, s, i)
		if root != nil {
			files = root.Run.SecretNames()
		}
		return err
	}); err != nil {
		return nil, err
	}
	opened := lists.Map(all, func(s Secret) guestwire.Secret { return guestwire.Secret{Name: s.Name, Value: s.Value, Env: s.Env} })
	own, err := guestwire.SecretsOfService(opened, i.Service, false, files)
	for _, s := range own {
		out = append(out, Secret{Name: s.Name, Value: s.Value, Env: s.Env})
	}
	return out, err
}

// OpenSecrets decrypts the secrets that an instance's guests receive.
func OpenSecrets(c *client.Client, secrets []crdt.Secret) ([]Secret, error) {
	return openEach(c, lists.Filter(secrets, func(s crdt.Secret) bool { return IsGuestSecret(s.Name) }))
}

func openEach(c *client.Client, secrets []crdt.Secret) (out []Secret, err error) {
	for _, s := range secrets {
		opened, err := OpenSecret(c, s)
		if err != nil {
			return nil, err
		}
		out = append(out, opened)
	}
	return out, nil
}

// OpenSecret decrypts a secret with the caller's key.
func OpenSecret(c *client.Client, s crdt.Secret) (Secret, error) {
	key, err := c.Key()
	if err != nil {
		return Secret{}, err
	}
	frame, err := seal.Open(key, s.Box, s.Sum)
	if err != nil {
		return Secret{}, fmt.Errorf("secret %s: %w", s.Name, err)
	}
	return Secret{Name: s.Name, Value: frame.Value(), Env: s.Env}, nil
}
