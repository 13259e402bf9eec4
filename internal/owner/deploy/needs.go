package deploy

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/owner/compose"
	"github.com/formthefog/formation/internal/owner/projectbackup"
	storerun "github.com/formthefog/formation/store/run"
)

// listNeeds returns the client.Settings.Needs of a service that gets a pack. An instance of an older form gets
// its needs only with another pack, so that an unchanged project stays unchanged.
func (d *Plan) listNeeds(s *service, pack string) []string {
	if len(s.old.Needs) == 0 && s.old.Pack == pack {
		return nil
	}
	needs := []string{}
	for _, dep := range s.DependsOn {
		name := storerun.ServiceInstance(d.request.Project.Name, dep.Service)
		if dep.Condition == compose.Completed {
			name += projectbackup.Completed
		}
		if dep.Required {
			needs = append(needs, name)
		}
	}
	for _, entry := range s.old.Needs { // DependsOn lacks the services that this command leaves out
		name := strings.TrimSuffix(entry, projectbackup.Completed)
		if slices.Contains(d.request.Project.DeclaredInstances, name) && !slices.ContainsFunc(d.request.Project.Services, func(o *compose.Service) bool { return o.Instance == name }) {
			needs = append(needs, entry)
		}
	}
	slices.Sort(needs)
	return slices.Compact(needs)
}
