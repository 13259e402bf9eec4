package guestconfig

import (
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/store/rootnode"
)

// serviceVariable names the compose service of a program, and of a task.
const serviceVariable = "FORM_SERVICE"

// guestServices returns the configuration of each service that shares the VM, as if it had its own instance.
func guestServices(s *crdt.Spec, root *rootnode.Root, slot int) (out []guestwire.Service) {
	known := names.Services(s.Name, s.Env)
	for i, service := range root.Run.Services {
		spec, alone := *s, root.ServiceAlone(&root.Run.Services[i])
		if at := slices.IndexFunc(known, func(n names.Service) bool { return n.Name == service.Name && n.Instance != "" }); at >= 0 {
			spec.Name, alone.Name = known[at].Instance, known[at].Instance
		}
		spec.Expose, spec.Env = nil, map[string]string{}
		maps.Copy(spec.Env, s.Env)
		spec.Env[serviceVariable] = service.Name
		out = append(out, guestwire.Service{
			Name: service.Name, Layers: service.Layers, DependsOn: service.DependsOn, Network: service.Network, Job: service.Job,
			Own: root.IsNamedAfter(service.Name), Stopped: slices.Contains(strings.Split(s.Env[guestwire.StoppedVariable], ","), service.Name),
			Config: guestConfig(&spec, alone, slot),
		})
	}
	return out
}
