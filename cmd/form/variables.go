package main

import (
	"slices"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/seal"
	storerun "github.com/formthefog/formation/store/run"
)

// bundleVariables packs an environment into a few secrets. Shipping them replaces the
// instance's earlier bundle whole; an empty environment removes it.
func bundleVariables(vars map[string]string) ([]shipSecret, error) {
	if len(vars) == 0 {
		return []shipSecret{{name: storerun.VariablesSecret(0), env: true, remove: true}}, nil
	}
	parts, err := storerun.PackVariables(vars, crdt.MaxSecretValue)
	if err != nil {
		return nil, cli.Errorf(api.ExitUsage, "%w", err)
	}
	out := make([]shipSecret, len(parts))
	for n, part := range parts {
		out[n] = shipSecret{name: storerun.VariablesSecret(n), env: true}
		if out[n].frame, err = seal.New(part); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// obsoleteSecrets names the secrets of an instance that shipping list removes. These include
// the last parts of a bundle that has shrunk.
func obsoleteSecrets(have []crdt.Secret, list []shipSecret) (names []string) {
	bundled := slices.ContainsFunc(list, func(c shipSecret) bool { return c.env && storerun.IsVariablesSecret(c.name) })
	for _, s := range have {
		at := slices.IndexFunc(list, func(c shipSecret) bool { return c.name == s.Name })
		if at >= 0 && list[at].remove && list[at].env == s.Env || at < 0 && bundled && s.Env && storerun.IsVariablesSecret(s.Name) {
			names = append(names, s.Name)
		}
	}
	return names
}

// removeSecret removes one secret, or the whole bundle if the secret is a part of it.
func (p *secretWriter) removeSecret(name string) ([][]byte, error) {
	isPart := func(s crdt.Secret) bool { return s.Name == name && s.Env && storerun.IsVariablesSecret(name) }
	if slices.ContainsFunc(p.author.Secrets(p.inst.ID), isPart) {
		return p.sealAll([]shipSecret{{name: name, env: true, remove: true}})
	}
	return p.author.RemoveSecret(p.inst.ID, name)
}
