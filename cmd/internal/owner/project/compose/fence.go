package compose

import (
	"fmt"
	"slices"

	"github.com/formthefog/formation/internal/fence"
	"github.com/formthefog/formation/internal/lists"
)

// translateFence reads the fence in a service's x-formation, and whether all its networks are internal.
func (t *translator) translateFence(s *Service, values map[string]any) {
	for _, name := range fence.Names {
		value, isGiven := values[name]
		if list, isList := value.([]any); isList || value == nil {
			value = lists.Join(list, ",", func(entry any) string { return fmt.Sprint(entry) })
		}
		if !isGiven {
			continue
		}
		if err := s.settings.Fence.Set(name, fmt.Sprint(value)); err != nil {
			t.addFinding(Refusal, s.key(extension, name), "%v", err)
		}
	}
	owner := t.findNetworkOwner(s)
	hasWayOut := func(name string) bool { return !t.project.Networks[name].Internal }
	s.isInternal = len(owner.Networks) > 0 && !slices.ContainsFunc(sortedKeys(owner.Networks), hasWayOut)
}

// CountInternal returns how many services of a result of ListInstances have only internal networks, and how many it has.
func (s *Service) CountInternal() (internal, all int) {
	members := []*Service{s}
	if s.vm != nil {
		members = s.vm.Members
	}
	return lists.Count(members, func(m *Service) bool { return m.isInternal }), len(members)
}

// addFence applies a member's fence to the VM. The host cannot tell the services apart, so all must state the same.
func (r *Release) addFence(p, first Part) error {
	r.Run.Fence = p.Run.Fence
	if p.Run.Fence != first.Run.Fence {
		return fmt.Errorf("%s and %s share a VM, and so a fence; give both the same egress, isolated and lifetime", first.service.Name, p.service.Name)
	}
	return nil
}
