// Package release says which values of a spec make a release, and reads an instance's history from its records.
//
// Guarantees: every field of a spec has a Part. Copying one part never changes another. A secret that the owner
// has set or removed outside a release never goes back.
package release

import (
	"maps"
	"reflect"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
)

// Part is a class of an instance's values that operations keep or replace together.
type Part string

// The parts of an instance.
const (
	Release Part = "release" // what runs; a rollback brings it back
	Policy  Part = "policy"  // what the owner has decided for all releases
	Order   Part = "order"   // what the nodes are to do now; it never comes back

	derived Part = "derived"  // identifies the document, or is filled by a View
	byEntry Part = "by entry" // the entries of the field have different parts
)

// fields assigns each field of crdt.Spec.
var fields = map[Part][]string{
	Release: {"Pack", "Disk", "VCPU", "MemoryBytes", "Reservation", "DiskBytes", "Expose", "Partition", "GPU"},
	Policy: {
		"Name", "Replicas", "SSHKeys", "KitKeys", "Region", "Voters", "Operators", "AnyHost", "PackProofs", "PublicChain", "Grant", "Fence",
		"Private", "Networks",
		"Replicate", "Copies", "Backups", "Sleep", "JobsPaused", "Needs", "Origin", "Build", "Delegates", "Unknown",
	},
	Order:   {"Phase", "Paused", "Restart", "Recreate", "Leaving", "Fallback", "Moves", "Takeovers", "Restores", "HeldFor"},
	byEntry: {"Env", "Labels", "Jobs", "Domains"},
	derived: {"ID", "Owner", "Generation", "Term", "Vouches", "OwnerIsPublic", "Critical", "Expired", "Frozen", "Epoch", "ChangedBy", "Turns"},
}

func partOfVariable(name, _ string) Part {
	switch name {
	case guestwire.StoppedVariable, guestwire.VolumesVariable, guestwire.VolumesCommand, guestwire.VolumesSource:
		return Order
	}
	return Release
}

func partOfLabel(name, _ string) Part {
	switch name {
	case plan.VolumesLabel, plan.ImagesLabel, plan.MountsLabel, plan.ServicesLabel, place.ArchLabel:
		return Release
	case plan.RestoresLabel:
		return Order
	}
	return Policy
}

func partOfJob(_ string, j appspec.Job) Part {
	if j.FromPack {
		return Release
	}
	return Policy
}

func partOfDomain(r domain.Rule) Part {
	if r.FromFile {
		return Release
	}
	return Policy
}

// PartOfSecret returns Policy for a site's password and the schedule of backups, and Release for the app's secrets.
func PartOfSecret(name string) Part {
	if name == sitepass.SecretName || name == appspec.BackupsSecret {
		return Policy
	}
	return Release
}

// Copy replaces one part of dst by that of src. If a job or a domain of src has the name of one in another part of
// dst, that of dst stays. The two specs may share slices afterwards.
func Copy(dst *appspec.Spec, src appspec.Spec, part Part) {
	disk := dst.Disk
	for _, name := range fields[part] {
		reflect.ValueOf(dst).Elem().FieldByName(name).Set(reflect.ValueOf(src).FieldByName(name))
	}
	if dst.Disk = disk; part == Release && DiskOf(*dst) != DiskOf(src) { // the field's meaning depends on Recreate
		dst.NameDisk(DiskOf(src))
	}
	dst.Env = copyEntries(dst.Env, src.Env, part, partOfVariable)
	dst.Labels = copyEntries(dst.Labels, src.Labels, part, partOfLabel)
	jobspec.Replace(dst, copyEntries(dst.Jobs, src.Jobs, part, partOfJob))
	if slices.Equal(Domains(*dst, part), Domains(src, part)) {
		return
	}
	rules := slices.DeleteFunc(domain.Rules(dst.Domains), func(r domain.Rule) bool { return partOfDomain(r) == part })
	for _, r := range Domains(src, part) {
		if domain.Index(rules, r.Address()) < 0 {
			rules = append(rules, r)
		}
	}
	dst.Domains = lists.Map(rules, domain.Rule.String)
}

func copyEntries[V any](dst, src map[string]V, part Part, partOf func(string, V) Part) map[string]V {
	out := map[string]V{}
	maps.Copy(out, src)
	maps.DeleteFunc(out, func(k string, v V) bool { return partOf(k, v) != part })
	for k, v := range dst { // any order: the keys are independent
		if partOf(k, v) != part {
			out[k] = v
		}
	}
	return out
}

// Domains returns the rules of a spec that belong to a part.
func Domains(s appspec.Spec, part Part) []domain.Rule {
	return slices.DeleteFunc(domain.Rules(s.Domains), func(r domain.Rule) bool { return partOfDomain(r) != part })
}

// DiskOf returns the name of the disk that a spec's replicas use.
func DiskOf(s appspec.Spec) string { return plan.Incarnation(&s, s.Pack) }
