package crdt

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
)

// No node can read the secrets of a confidential instance, so none can keep the values that a release replaces. The
// owner therefore signs them again, under reserved names, for as long as the Fallback names their sums.

const formerSecretPrefix = "formation.former."

// FormerSecretName returns the nth of the reserved names.
func FormerSecretName(n int) string { return formerSecretPrefix + strconv.Itoa(n) }

// IsFormerSecretName reports whether a confidential instance reserves a name.
func IsFormerSecretName(name string) bool { return strings.HasPrefix(name, formerSecretPrefix) }

// FormerSecrets returns the replaced values that the owner keeps for the fallback of a confidential instance, under
// their reserved names. Secrets omits them.
func (v *View) FormerSecrets(id string) []Secret {
	if iv, ok := v.insts.get(id); ok {
		return iv.formerSecrets
	}
	return nil
}

// FormerSecrets is View.FormerSecrets for the statements that this Author knows.
func (a *Author) FormerSecrets(id string) []Secret { return a.state.View().FormerSecrets(id) }

// ReleaseSecrets returns the secrets for the guests of a confidential instance that have booted with a spec, sorted
// by name. If that spec is older than the release that has the Fallback, they are those from before that release.
// If one of their values is missing, it returns the current secrets, and isComplete is false.
func (v *View) ReleaseSecrets(booted *appspec.Spec) (all []Secret, isComplete bool) {
	spec, _ := v.Instance(booted.ID)
	current, changed := v.Secrets(booted.ID), spec.Fallback.Secrets
	if !spec.HasFallback() || booted.Generation >= spec.Fallback.From || len(changed) == 0 {
		return current, true
	}
	values := slices.Concat(v.FormerSecrets(booted.ID), current)
	all = slices.Clone(current)
	for _, f := range changed {
		if f.Name == appspec.BackupsSecret { // a delegate can write a fallback
			continue
		}
		all = slices.DeleteFunc(all, func(s Secret) bool { return s.Name == f.Name })
		if len(f.Sum) == 0 { // the release has added it
			continue
		}
		at := slices.IndexFunc(values, func(s Secret) bool { return s.Name != appspec.BackupsSecret && bytes.Equal(s.Sum[:], f.Sum) })
		if at < 0 {
			return current, false
		}
		former := values[at]
		former.Name, former.Env = f.Name, f.Env
		all = append(all, former)
	}
	slices.SortFunc(all, func(a, b Secret) int { return strings.Compare(a.Name, b.Name) })
	return all, true
}
