// Package release defines a release as a value, compares releases, and reads an instance's history from its records.
//
// Guarantees: applying a release changes neither the policy nor the orders of a spec. A secret that the owner
// has set or removed outside a release never goes back.
package release

import (
	"maps"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
)

// Release is what runs. A rollback brings it back, with the secrets that IsAppSecret selects.
type Release struct {
	appspec.Settings // Disk is the name that DiskOf returns
	Env              map[string]string
	Labels           map[string]string      // those that the pack requires of a node
	Jobs             map[string]appspec.Job // those of the pack or the compose file
	Domains          []domain.Rule          // those of the compose file
}

// Of returns the latest release of a spec. The two may share slices.
func Of(s appspec.Spec) Release {
	r := Release{
		Settings: s.Settings,
		Env:      selectEntries(s.Env, isReleaseVariable),
		Labels:   selectEntries(s.Labels, isReleaseLabel),
		Jobs:     selectEntries(s.Jobs, isReleaseJob),
		Domains:  lists.Filter(domain.Rules(s.Domains), func(r domain.Rule) bool { return r.FromFile }),
	}
	r.Disk = DiskOf(s)
	return r
}

// ApplyTo makes r the latest release of s. A job or a domain that the owner has added stays, even if r has one of its name.
func (r Release) ApplyTo(s *appspec.Spec) {
	signedDisk := s.Disk
	s.Settings = r.Settings
	s.Disk = signedDisk
	if DiskOf(*s) != r.Disk { // the field's meaning depends on Recreate
		s.NameDisk(r.Disk)
	}
	s.Env = replaceEntries(s.Env, r.Env, isReleaseVariable)
	s.Labels = replaceEntries(s.Labels, r.Labels, isReleaseLabel)
	jobspec.Replace(s, replaceEntries(s.Jobs, r.Jobs, isReleaseJob))
	if slices.Equal(Of(*s).Domains, r.Domains) {
		return
	}
	rules := AddedDomains(*s)
	for _, rule := range r.Domains {
		if domain.Index(rules, rule.Address()) < 0 {
			rules = append(rules, rule)
		}
	}
	s.Domains = lists.Map(rules, domain.Rule.String)
}

// WithoutOrders returns the release and the policy of a spec, for a new instance.
func WithoutOrders(s appspec.Spec) appspec.Spec {
	return appspec.Spec{
		Settings: s.Settings, Policy: s.Policy, Jobs: s.Jobs, Domains: s.Domains,
		Env:    selectEntries(s.Env, isReleaseVariable),
		Labels: selectEntries(s.Labels, func(name, _ string) bool { return name != nodelabel.Restores }),
	}
}

// AddedDomains returns the rules of a spec that hold for all releases.
func AddedDomains(s appspec.Spec) []domain.Rule {
	return lists.Filter(domain.Rules(s.Domains), func(r domain.Rule) bool { return !r.FromFile })
}

// DiskOf returns the name of the disk that a spec's replicas use.
func DiskOf(s appspec.Spec) string { return appspec.Incarnation(&s, s.Pack) }

// IsAppSecret is false for a site's password and the schedule of backups, which hold for all releases.
func IsAppSecret(name string) bool {
	return name != sitepass.SecretName && name != appspec.BackupsSecret
}

// isReleaseVariable is false for the variables that are orders.
func isReleaseVariable(name, _ string) bool {
	switch name {
	case guestwire.StoppedVariable, guestwire.VolumesVariable, guestwire.VolumesCommand, guestwire.VolumesSource:
		return false
	}
	return true
}

func isReleaseLabel(name, _ string) bool {
	switch name {
	case nodelabel.Volumes, nodelabel.Images, nodelabel.Mounts, nodelabel.Services, place.ArchLabel:
		return true
	}
	return false
}

func isReleaseJob(_ string, j appspec.Job) bool { return j.FromPack }

func selectEntries[V any](all map[string]V, selects func(string, V) bool) map[string]V {
	out := map[string]V{}
	maps.Copy(out, all)
	maps.DeleteFunc(out, func(k string, v V) bool { return !selects(k, v) })
	return out
}

// replaceEntries returns the entries of a release, and those of all that belong to none.
func replaceEntries[V any](all, ofRelease map[string]V, isRelease func(string, V) bool) map[string]V {
	out := selectEntries(ofRelease, isRelease)
	maps.Copy(out, selectEntries(all, func(k string, v V) bool { return !isRelease(k, v) }))
	return out
}
