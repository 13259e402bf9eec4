package ship

import (
	"context"
	"crypto/ed25519"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// planSecrets notes the secrets that a ship changes. restart reports whether one is a variable of
// an existing instance: the app sees the new value only after a restart.
func planSecrets(ctx context.Context, c *client.Client, s *store.Store, p *Plan, au *crdt.Author) (restart bool, err error) {
	key, err := c.Key()
	if err != nil {
		return false, err
	}
	p.had = au.Secrets(p.Before.ID)
	if stmt.KeyOf(key) != au.Owner() { // checkPlanRights refuses a change
		return false, nil
	}
	if p.request.AllVariables {
		deleted, err := removeDeletedVariables(ctx, c, s, p)
		if err != nil {
			return false, err
		}
		noteKeptVariables(ctx, p.Before.Name, p.had, p.request.Secrets)
		if p.request.Secrets, err = keepBundledVariables(ctx, c, p, deleted); err != nil {
			return false, err
		}
	}
	list := p.request.Secrets
	p.Secrets = edit.ObsoleteSecrets(p.had, list)
	noteRotatedVariables(ctx, p, key)
	for _, s := range list {
		changes := !s.IsCurrent(p.had, key)
		if changes && !s.Remove {
			p.Secrets = append(p.Secrets, s.Name)
		}
		restart = restart || changes && s.Env && !p.IsNew()
	}
	return restart, nil
}

// noteRotatedVariables names the variables of a ship's bundle to which form secret set has given another value.
func noteRotatedVariables(ctx context.Context, p *Plan, key ed25519.PrivateKey) {
	vars := edit.BundledIn(p.request.Secrets)
	for _, name := range slices.Sorted(maps.Keys(vars)) {
		hasOwn := slices.ContainsFunc(p.had, func(s crdt.Secret) bool { return s.Name == name && s.Env })
		if hasOwn && !slices.Contains(p.Secrets, name) && !(edit.Secret{Name: name, Value: []byte(vars[name]), Env: true}).IsCurrent(p.had, key) {
			progress.Note(ctx, KindInherited, "%s keeps the value that {form secret set} gave to %s\nhint: to use that of the file: {form secret rm %[1]s %[2]s}",
				p.Before.Name, name)
		}
	}
}

// removeDeletedVariables lets a ship remove the variables that the owner has deleted from its files, and returns their names.
func removeDeletedVariables(ctx context.Context, c *client.Client, s *store.Store, p *Plan) (deleted []string, err error) {
	r := &p.request
	if len(r.EnvFiles) == 0 {
		return nil, nil
	}
	opened, err := edit.OpenSecrets(c, lists.Filter(p.had, func(s crdt.Secret) bool { return s.Env }))
	if err != nil {
		return nil, err
	}
	lacking := map[string]string{}
	maps.Copy(lacking, edit.BundledIn(opened))
	for _, own := range opened {
		lacking[own.Name] = string(own.Value)
	}
	for _, given := range r.Secrets {
		delete(lacking, given.Name)
	}
	for _, f := range r.EnvFiles {
		folder, err := checkout.Open(ctx, filepath.Dir(f.Name), packs.NewPacker(c, s).CacheDir)
		if err != nil {
			return nil, err
		}
		for _, name := range slices.Sorted(maps.Keys(lacking)) {
			if folder.HasDeleted(f, name, lacking[name]) {
				progress.Note(ctx, client.KindSecrets, "%s loses the variable %s, because it was deleted from %s", p.Before.Name, name, f.Name)
				r.Secrets, deleted = append(slices.Clip(r.Secrets), edit.Secret{Name: name, Env: true, Remove: true}), append(deleted, name)
				delete(lacking, name)
			}
		}
		folder.AddVariables(f)
		if err := folder.Save(ctx); err != nil {
			progress.Warn(ctx, client.KindSecrets, "this machine cannot remember the variables of %s, so deleting one may need {form secret rm}: %v", f.Name, err)
		}
	}
	return deleted, nil
}

// keepBundledVariables returns a ship's secrets. If those replace a bundle, it adds the variables that they lack, except
// the deleted ones.
func keepBundledVariables(ctx context.Context, c *client.Client, p *Plan, deleted []string) ([]edit.Secret, error) {
	given := edit.BundledIn(p.request.Secrets)
	if len(given) == 0 {
		return p.request.Secrets, nil
	}
	others := slices.DeleteFunc(slices.Clone(p.request.Secrets), func(s edit.Secret) bool { return !s.Remove && storerun.IsVariablesSecret(s.Name) })
	all, err := edit.OpenBundle(c, p.had)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(all, func(name, _ string) bool { return slices.Contains(deleted, name) })
	kept := maps.Clone(all)
	for name, value := range given {
		all[name] = value
		delete(kept, name)
	}
	if len(kept) > 0 {
		progress.Note(ctx, client.KindSecrets, "%s keeps variables that this ship does not name: %s\n"+
			"hint: to drop them, remove all variables of the file, and ship again: {form secret rm %[1]s %[3]s}",
			p.Before.Name, appinfo.ListPaths(slices.Sorted(maps.Keys(kept))), storerun.VariablesSecret(0))
	}
	bundle, err := BundleVariables(all)
	return append(bundle, others...), err
}

// noteKeptVariables names the instance's variables that the ship's files lack. The user may
// expect them to go.
func noteKeptVariables(ctx context.Context, name string, have []crdt.Secret, list []edit.Secret) {
	var left []string
	obsolete := edit.ObsoleteSecrets(have, list)
	for _, s := range have {
		if s.Env && !slices.Contains(obsolete, s.Name) && !slices.ContainsFunc(list, func(c edit.Secret) bool { return c.Name == s.Name }) {
			left = append(left, s.Name)
		}
	}
	if len(left) > 0 {
		progress.Note(ctx, client.KindSecrets, "%s keeps variables that this ship does not name: %s\nhint: to remove one: {form secret rm %s %s}",
			name, strings.Join(left, ", "), name, left[0])
	}
}

// BundleVariables packs an environment into a few secrets. Shipping them replaces the
// instance's earlier bundle whole; an empty environment removes it.
func BundleVariables(vars map[string]string) ([]edit.Secret, error) {
	if len(vars) == 0 {
		return []edit.Secret{{Name: storerun.VariablesSecret(0), Env: true, Remove: true}}, nil
	}
	parts, err := storerun.PackVariables(vars, crdt.MaxSecretValue)
	if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%w", err)
	}
	out := make([]edit.Secret, len(parts))
	for n, part := range parts {
		out[n] = edit.Secret{Name: storerun.VariablesSecret(n), Value: part, Env: true}
	}
	return out, nil
}
