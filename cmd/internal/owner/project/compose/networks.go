package compose

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"
)

// All services of a project reach each other. The networks of the file only decide which other instances reach a service.

// findNetworkOwner returns the service whose networks s uses.
func (t *translator) findNetworkOwner(s *Service) types.ServiceConfig {
	owner := s.config
	for range t.all { // network_mode may lead in a circle
		other, shares := t.all[t.findContainer(owner.NetworkMode)]
		if !shares {
			break
		}
		owner = other
	}
	return owner
}

// translateNetworks notes a service's networks under their names in Docker. added is the value of x-formation.networks.
func (t *translator) translateNetworks(s *Service, added any) {
	for _, key := range sortedKeys(t.findNetworkOwner(s).Networks) {
		s.networks = append(s.networks, cmp.Or(t.project.Networks[key].Name, key))
	}
	list, isList := added.([]any)
	if !isList && added != nil {
		list = []any{added}
	}
	for _, entry := range list {
		name, isText := entry.(string)
		if !isText || name == "none" || name == "project" {
			t.addFinding(Refusal, s.key(extension, "networks"),
				"%.80q is no network to share; use default, project:NAME, or the name that another instance has after --network", fmt.Sprint(entry))
		}
		s.networks = append(s.networks, name)
	}
}

// ListNetworks returns the networks that a result of ListInstances shares with other instances. The list is not nil.
func (s *Service) ListNetworks() []string {
	all := slices.Clone(s.networks)
	if s.vm != nil {
		for _, m := range s.vm.Members {
			all = append(all, m.networks...)
		}
	}
	return append([]string{}, slices.Compact(slices.Sorted(slices.Values(all)))...)
}
