package release

import (
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
)

// History has an instance's releases, oldest first and with rising numbers. The last one is that of its spec.
type History []crdt.Record

// ReadHistory orders an instance's stored records. If a release has no record, as after a merge,
// it adds one without a Signer; replaced are the changes of secrets that this release is known to have made.
func ReadHistory(records []crdt.Record, now appspec.Spec, replaced []crdt.SecretChange) (h History) {
	isMerged := false // the last records were signed at once, so none of them has served alone
	for _, r := range records {
		isAdopted := func(o crdt.Record) bool { return o.Signer == now.Owner && o.Author == r.Author && o.Time.Equal(r.Time) }
		if r.Signer != now.Owner && (slices.ContainsFunc(records, isAdopted) || !isPlausible(r, h, now)) {
			continue
		}
		if last := h.Latest(); last.Verb == "" && r.Verb != "" && len(h) > 0 && r.Number <= last.Number && RunsSame(r.Spec, last.Spec) {
			h = h[:len(h)-1] // a stand-in for r, by a machine whose node had no records
		}
		if r.Verb != "" || len(h) == 0 || !RunsSame(r.Spec, h.Latest().Spec) { // two machines may record one release afterwards
			isMerged = h.Latest().Verb != "" && r.Verb != "" && r.Number <= h.Latest().Number && r.Spec.Generation == h.Latest().Spec.Generation
			r.AfterFailure = r.AfterFailure || isMerged
			h = h.With(r)
		}
	}
	if len(h) > 0 && RunsSame(h.Latest().Spec, now) {
		return h
	}
	if previous, ok := reach.Previous(&now); ok && h.FindLast(previous) < 0 {
		h = h.With(crdt.Record{Spec: previous})
	}
	return h.With(crdt.Record{Spec: now, Secrets: replaced, AfterFailure: isMerged})
}

// isPlausible keeps a delegate from using up the numbers, or from recording what is yet to come. Each of its releases
// raises the generation.
func isPlausible(r crdt.Record, before History, now appspec.Spec) bool {
	return r.Spec.Generation <= now.Generation && uint64(r.Number) <= uint64(before.Latest().Number)+now.Generation
}

// Latest returns the last release, or the zero value if there is none.
func (h History) Latest() (r crdt.Record) {
	if len(h) > 0 {
		r = h[len(h)-1]
	}
	return r
}

// With returns the history with one more release. It raises the record's number and generation so that it comes last.
func (h History) With(r crdt.Record) History {
	r.Number = max(r.Number, h.Latest().Number+1)
	r.Spec.Generation = max(r.Spec.Generation, h.Latest().Spec.Generation)
	return append(slices.Clip(h), r)
}

// HasFailed reports whether the release at an index was replaced before it had passed its trial.
func (h History) HasFailed(at int) bool { return at+1 < len(h) && h[at+1].AfterFailure }

// FindLast returns the index of the last release that runs the same as a spec and has not failed, or -1.
func (h History) FindLast(s appspec.Spec) int {
	at := len(h) - 1
	for at >= 0 && (h.HasFailed(at) || !RunsSame(h[at].Spec, s)) {
		at--
	}
	return at
}

// maxFailures is how many failed releases in a row keep their records.
const maxFailures = 4

// DropFailures lets the next record take the place of a long run of its author's failed releases, which would push out
// those that have served. before and after are the secrets around that record's release.
func (h History) DropFailures(next crdt.Record, before, after []crdt.Secret) crdt.Record {
	all, first := h.With(next), len(h)
	for first > 0 && all.HasFailed(first-1) && h[first-1].Signer == next.Author {
		first--
	}
	if len(h)-first >= maxFailures {
		before, _ = h.SecretsAt(first-1, before)
		next.DropsFrom, next.AfterFailure, next.Secrets = h[first].Number, h[first].AfterFailure, ChangedSecrets(before, after)
		if first > 0 { // the first of them may have dropped others
			next.DropsFrom = h[first-1].Number + 1
		}
	}
	return next
}

// OwnersSpecAt returns the spec of the last release up to an index that the owner has made, or else now.
func (h History) OwnersSpecAt(at int, now appspec.Spec) appspec.Spec {
	for _, r := range slices.Backward(h[:at+1]) {
		if r.Author == now.Owner || r.Author.IsZero() { // the owner has made the latter from a spec
			return r.Spec
		}
	}
	return now
}

// First returns the index of the oldest release that counts. Each signer keeps its own last records, so the history
// may have gaps before it.
func (h History) First() int { return max(0, len(h)-crdt.MaxRecords) }

// FindPrevious returns the index of the last release that has served and differs from the latest one, or -1.
func (h History) FindPrevious(current []crdt.Secret) int {
	for at := len(h) - 2; at >= h.First(); at-- {
		secrets, _ := h.SecretsAt(at, current)
		if !h.HasFailed(at) && len(Diff(h[at].Spec, h.Latest().Spec))+len(ChangedSecrets(current, secrets)) > 0 {
			return at
		}
	}
	return -1
}

// SecretsAt takes back what the releases after an index did to the current secrets. A value goes back only while the
// secret still has the sum that the release gave it. Otherwise the owner has set or removed it since, perhaps because it
// leaked, and rotated has its name. A value that no record has comes without a Box.
func (h History) SecretsAt(at int, current []crdt.Secret) (secrets []crdt.Secret, rotated []string) {
	have, isRotated := byName(current), map[string]bool{}
	for _, r := range slices.Backward(h[at+1:]) {
		isNowRotated := map[string]bool{}
		for _, c := range r.Secrets {
			group := groupOf(c.Was.Name)
			if have[c.Was.Name].Sum != c.Now || isRotated[group] && have[c.Was.Name].Name == "" { // all absent secrets have one sum
				isNowRotated[group] = true
				rotated = append(rotated, c.Was.Name)
			}
		}
		maps.Copy(isRotated, isNowRotated)
		for _, c := range r.Secrets {
			switch was := c.Was; {
			case isNowRotated[groupOf(was.Name)]:
			case was.Sum == stmt.ID{}:
				delete(have, was.Name)
			default:
				have[was.Name] = AsSecret(was)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(have)) {
		secrets = append(secrets, have[name])
	}
	slices.Sort(rotated)
	return secrets, slices.Compact(rotated)
}

// groupOf returns one name for all parts of a bundle, which only go back together.
func groupOf(name string) string {
	if strings.HasPrefix(name, "formation.") {
		return strings.TrimRight(name, "0123456789")
	}
	return name
}

func byName(secrets []crdt.Secret) map[string]crdt.Secret {
	out := map[string]crdt.Secret{}
	for _, s := range secrets {
		out[s.Name] = s
	}
	return out
}

// AsSecret returns a kept value as a secret without recipients.
func AsSecret(k crdt.KeptSecret) crdt.Secret {
	return crdt.Secret{Name: k.Name, Env: k.Env, Sum: k.Sum, Box: k.Box}
}

// AsKept is the reverse of AsSecret.
func AsKept(s crdt.Secret) crdt.KeptSecret {
	return crdt.KeptSecret{Name: s.Name, Env: s.Env, Sum: s.Sum, Box: s.Box}
}

// ChangedSecrets compares those secrets of two lists that belong to releases.
func ChangedSecrets(before, after []crdt.Secret) (changes []crdt.SecretChange) {
	was, now := byName(before), byName(after)
	for _, name := range slices.Sorted(maps.Keys(byName(slices.Concat(before, after)))) {
		if old := was[name]; old.Sum != now[name].Sum && IsAppSecret(name) {
			old.Name = name
			changes = append(changes, crdt.SecretChange{Was: AsKept(old), Now: now[name].Sum})
		}
	}
	return changes
}

// KeptValues returns all earlier values of secrets that records have.
func KeptValues(records []crdt.Record) (values []crdt.Secret) {
	for _, r := range records {
		for _, c := range r.Secrets {
			values = append(values, AsSecret(c.Was))
		}
		for _, k := range r.Kept {
			values = append(values, AsSecret(k))
		}
	}
	return slices.DeleteFunc(values, func(s crdt.Secret) bool { return len(s.Box) == 0 })
}
