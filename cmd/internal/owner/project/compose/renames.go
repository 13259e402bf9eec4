package compose

import (
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// FindRenamed returns the new services that mount the data of a service which has left the file, at the same path. The
// keys are the instances of the former services. present is Deployed.Packs.
func (p *Project) FindRenamed(present map[string]*rootnode.Root) map[string]*Service {
	renamed := map[string]*Service{}
	for _, s := range p.Services {
		if present[s.Instance] != nil || !s.CanTakeInstance() {
			continue
		}
		for _, instance := range sortedKeys(present) {
			old := present[instance].Run
			keepsMount := func(h *home) bool { return mountsAt(s.sourceMounts, h, append(h.listTargets(old), h.target)) }
			if renamed[instance] == nil && len(old.Services) == 0 && !p.Declares(instance) && slices.ContainsFunc(listKnownHomes(old), keepsMount) {
				renamed[instance] = s
				break
			}
		}
	}
	return renamed
}

// CanTakeInstance reports whether a new service could run in the instance of another one.
func (s *Service) CanTakeInstance() bool {
	return s.Replicas > 0 && (s.vm == nil || len(s.vm.previous.Volumes) == 0)
}

// mountsAt reports whether a mount shows a home at one of these paths. A copy of local files does not count.
func mountsAt(mounts []sourceMount, h *home, targets []string) bool {
	return slices.ContainsFunc(mounts, func(m sourceMount) bool {
		return m.name == h.name && slices.Contains(targets, m.target) && !(m.local && m.readOnly)
	})
}

// MountsDataOf reports whether a service of the file mounts a named volume or a local path whose data a pack has. A copy
// of local files does not count.
func (p *Project) MountsDataOf(cfg rootnode.RunConfig) bool {
	return slices.ContainsFunc(listKnownHomes(cfg), func(h *home) bool {
		return !h.isAnonymous() && slices.ContainsFunc(p.Services, func(s *Service) bool {
			return slices.ContainsFunc(s.sourceMounts, func(m sourceMount) bool { return m.name == h.name && !(m.local && m.readOnly) })
		})
	})
}

// NameService returns the pack of a single service as if the service had always had this name.
func NameService(cfg rootnode.RunConfig, service string) rootnode.RunConfig {
	if len(cfg.Services) > 0 {
		return cfg
	}
	cfg.Labels = lists.Map(cfg.Labels, func(l rootnode.EnvVar) rootnode.EnvVar {
		if strings.HasPrefix(l.Key, inputsLabel) {
			l.Key = inputsLabel + service
		}
		return l
	})
	return cfg
}

// followRenamedMembers gives the anonymous volumes of a service that has left the file to the new service of its VM
// that has one of its other mounts.
func (t *translator) followRenamedMembers(vm *SharedVM, homes []*home, services []string, mountsOf map[string][]sourceMount) {
	vm.heirsOfMounts = map[string]string{}
	newcomers := lists.Filter(services, func(name string) bool { return vm.previous.FindService(name) == nil })
	for _, old := range vm.previous.Services {
		mounted := lists.Filter(homes, func(h *home) bool { return !h.isAnonymous() && len(h.listTargets(old.Run)) > 0 })
		if slices.Contains(t.out.DeclaredInstances, run.ServiceInstance(t.out.Name, old.Name)) {
			continue
		}
		if !isCopyIn(vm.previous, old.Name) {
			vm.vanished = append(vm.vanished, old.Name)
		}
		at := slices.IndexFunc(newcomers, func(name string) bool {
			return slices.ContainsFunc(mounted, func(h *home) bool { return mountsAt(mountsOf[name], h, h.listTargets(old.Run)) }) &&
				!slices.ContainsFunc(homes, func(h *home) bool { return strings.HasPrefix(h.name, anonymousName(name, "")) })
		})
		if at < 0 {
			continue
		}
		for _, h := range homes {
			if target, ok := strings.CutPrefix(h.name, anonymousName(old.Name, "")); ok {
				h.name = anonymousName(newcomers[at], "") + target
			}
		}
		vm.heirsOfMounts[old.Name] = newcomers[at]
		newcomers = slices.Delete(newcomers, at, at+1)
	}
}
