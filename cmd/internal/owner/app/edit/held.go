package edit

import (
	"context"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	storerun "github.com/formthefog/formation/store/run"
)

// A restored app that lacks secrets is held: it may open its data to everybody if it starts without
// its password. See appspec.Spec.HeldFor.

// StillMissing returns held, or nil once each of its secrets is in have or is decided by given.
// Unknown secrets count as complete as soon as there is any, so pass have only if the owner says so.
func StillMissing(held []string, have []crdt.Secret, given []Secret) []string {
	all := slices.Clone(given)
	for _, s := range have {
		if IsGuestSecret(s.Name) {
			all = append(all, Secret{Name: s.Name, Env: s.Env})
		}
	}
	for _, name := range held {
		if !slices.ContainsFunc(all, func(s Secret) bool { return s.Provides(name) || name == appspec.UnknownSecrets }) {
			return held
		}
	}
	return nil
}

// Provides reports whether s sets or gives up an entry of appspec.Spec.HeldFor.
func (s Secret) Provides(needed string) bool {
	if storerun.IsVariablesSecret(needed) {
		return storerun.IsVariablesSecret(s.Name) && (s.Env || s.Remove)
	}
	return needed == s.Name || needed == "$"+s.Name && (s.Env || s.Remove)
}

// WithAllVariables lets a file of variables stand for a bundle, whose variables have no known names.
func WithAllVariables(given []Secret, all bool) []Secret {
	if !all {
		return given
	}
	return append(slices.Clone(given), Secret{Name: storerun.VariablesSecret(0), Remove: true})
}

// UpdateHold lets the app start if its secrets are complete; see StillMissing.
func UpdateHold(s *appspec.Spec, have []crdt.Secret, given []Secret) {
	if len(s.HeldFor) == 0 {
		return
	}
	if s.HeldFor = StillMissing(s.HeldFor, have, given); len(s.HeldFor) == 0 && !appinfo.WaitsByVariables(*s) {
		s.Env = client.Edits{Drop: appinfo.VolumesVariables}.ApplyTo(s.Env)
	}
	DropRestoresLabel(s)
}

// DropRestoresLabel removes the label of a restore from an instance that waits for neither secrets nor data.
func DropRestoresLabel(s *appspec.Spec) {
	if len(s.HeldFor) == 0 && len(s.Restores) == 0 {
		s.Labels = client.Edits{Drop: []string{nodelabel.Restores}}.ApplyTo(s.Labels)
	}
}

// AfterSecretChange updates the hold of an instance whose secret was set, or is not wanted. One
// secret does not end a hold for unknown ones.
func (p *SecretWriter) AfterSecretChange(ctx context.Context, unwanted string) error {
	spec, _ := client.FindSpec(p.Author, p.Instance.ID)
	if len(spec.HeldFor) == 0 {
		return nil
	}
	var missing []string
	err := SpecWithSecrets(ctx, p.Client, p.Instance, func(s *appspec.Spec, have []crdt.Secret) {
		if !slices.Contains(s.HeldFor, appspec.UnknownSecrets) {
			removed := Secret{Name: unwanted, Remove: true}
			UpdateHold(s, have, []Secret{removed})
			s.HeldFor = slices.DeleteFunc(s.HeldFor, removed.Provides)
		}
		missing = NamesNotIn(s.HeldFor, have)
	})
	if err == nil && len(missing) == 0 {
		progress.Note(ctx, client.KindHeld, "%s has all its secrets now, so its app starts", p.Instance.Name)
	}
	WarnHeld(ctx, p.Instance, missing)
	return err
}

// NamesNotIn returns the names that none of the secrets provides.
func NamesNotIn(names []string, have []crdt.Secret) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return slices.ContainsFunc(have, func(s crdt.Secret) bool { return Secret{Name: s.Name, Env: s.Env}.Provides(name) })
	})
}

// WarnHeld tells the owner which secrets a held app still needs.
func WarnHeld(ctx context.Context, i api.Instance, missing []string) {
	switch name := i.Name; {
	case slices.Contains(missing, appspec.UnknownSecrets):
		progress.Warn(ctx, client.KindHeld, "the app of %s is held, because its backup is too old to name the secrets that it needs\n"+
			"hint: for a compose service: {form up}\nhint: otherwise set each secret (add --env for a variable): {form secret set %[1]s KEY}\n"+
			"hint: once all are set, or if it needs none: {form start %[1]s}", name)
	case len(missing) > 0:
		first := strings.TrimPrefix(missing[0], "$")
		set, remove := advice.Textf("{form secret set %s %s}", name, first), advice.Textf("{form secret rm %s %s}", name, first)
		if first == sitepass.SecretName {
			set, remove = advice.Textf("{form site password set %s}", name), advice.Textf("{form site password rm %s}", name)
		} else if storerun.IsVariablesSecret(first) {
			set = advice.Textf("{form up} for the service itself; for a copy, with all its variables in FILE: {form ship %s --name %s --env-file FILE}", i.Pack, name)
		}
		progress.Warn(ctx, client.KindHeld, "the app of %s is held until these secrets are set: %s\nhint: to set one: %s\nhint: if it no longer needs that one: %s",
			name, strings.Join(storerun.DescribeSecrets(missing), ", "), set, remove)
	}
}

// SetOrder sets the order for a slot, in a map that may be nil.
func SetOrder[T any](orders *map[int]T, slot int, order T) {
	if *orders == nil {
		*orders = map[int]T{}
	}
	(*orders)[slot] = order
}
