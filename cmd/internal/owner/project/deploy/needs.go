package deploy

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/projectbackup"
	storerun "github.com/formthefog/formation/store/run"
)

// optionalNeed follows a name in appspec.Spec.Needs that orders only the stops. A restore does not wait for such an instance.
const optionalNeed = ":optional"

// nameNeed returns the instance of an entry of appspec.Spec.Needs.
func nameNeed(entry string) string {
	name, _, _ := strings.Cut(entry, ":")
	return name
}

// needs reports whether a service of i depends on one of other.
func (i projectInstance) needs(other projectInstance) bool {
	return i.ID != other.ID && slices.ContainsFunc(i.Needs, func(entry string) bool {
		return nameNeed(entry) == other.Name || slices.Contains(other.listNames(), nameNeed(entry))
	})
}

// listStopLevels returns the instances that must stop before others, in the reverse order of depends_on. The instances
// of a level stop together. Those that depend on no other are left out, as are those in a cycle of different files.
func listStopLevels(all []projectInstance) (levels [][]projectInstance) {
	for {
		var level, rest []projectInstance
		for _, i := range all {
			if slices.ContainsFunc(all, i.needs) && !slices.ContainsFunc(all, func(o projectInstance) bool { return o.needs(i) }) {
				level = append(level, i)
			} else {
				rest = append(rest, i)
			}
		}
		if len(level) == 0 {
			return levels
		}
		levels, all = append(levels, level), rest
	}
}

// listNeeds returns the client.Settings.Needs of a service that gets a pack. A stored spec that lacks them gets
// its needs only with another pack, so that an unchanged project stays unchanged.
func (d *Plan) listNeeds(s *service, pack string) []string {
	if len(s.old.Needs) == 0 && s.old.Pack == pack {
		return nil
	}
	needs := []string{}
	for _, dep := range s.DependsOn {
		name := storerun.ServiceInstance(d.request.Project.Name, dep.Service)
		if !dep.Required {
			name += optionalNeed
		} else if dep.Condition == compose.Completed {
			name += projectbackup.Completed
		}
		needs = append(needs, name)
	}
	for _, entry := range s.old.Needs { // DependsOn lacks the services that this command leaves out
		name := nameNeed(entry)
		isSelected := slices.ContainsFunc(d.request.Project.Services, func(o *compose.Service) bool { return o.Instance == name })
		if slices.Contains(d.request.Project.DeclaredInstances, name) && !isSelected {
			needs = append(needs, entry)
		}
	}
	slices.Sort(needs)
	return slices.Compact(needs)
}
