package rootnode

import (
	"regexp"
	"slices"

	"github.com/formthefog/formation/store/run"
)

// ServicesVersion is the version of a pack with RunConfig.Services. A reader of a lower version would stack the
// images of all services and run none of them, so it must refuse the pack.
const ServicesVersion = 3

// ImagePortsLabel, followed by a compose service's name, is the key of a label with the TCP ports that its image
// names, separated by spaces. Only a service without ports and health check has it.
const ImagePortsLabel = "formation.image-ports."

// CallsServicesLabel is the key of a label that marks a pack whose app calls a Service by name. Such a
// pack needs a node that runs services.
const CallsServicesLabel = "formation.calls-services"

// NeedsServices reports whether the pack has services, or calls one.
func (c *RunConfig) NeedsServices() bool {
	return len(c.Services) > 0 || slices.ContainsFunc(c.Labels, func(l EnvVar) bool { return l.Key == CallsServicesLabel })
}

// Service is one of the compose services that share a pack, and so a VM.
type Service struct {
	Name string `json:"name" cbor:"name"` // as in the compose file
	// Layers are the indexes into Root.Layers that make its root file system, topmost first.
	Layers []int `json:"layers" cbor:"layers"`
	// Run is its configuration. It has no Services, and its volumes are those of the pack.
	Run       RunConfig        `json:"run" cbor:"run"`
	DependsOn []run.Dependency `json:"depends_on,omitempty" cbor:"depends_on,omitempty"`
	// Network names the service whose address and ports it shares; "": it has its own.
	Network string `json:"network,omitempty" cbor:"network,omitempty"`
	// Job means that the service is ready only once it has completed.
	Job bool `json:"job,omitempty" cbor:"job,omitempty"`
}

// FindService returns the service of that name, or nil.
func (c *RunConfig) FindService(name string) *Service {
	if i := slices.IndexFunc(c.Services, func(s Service) bool { return s.Name == name }); i >= 0 {
		return &c.Services[i]
	}
	return nil
}

// IsNamedAfter reports whether the pack has the instance name of one of its services.
func (r *Root) IsNamedAfter(service string) bool {
	return run.ServiceInstance(r.Run.Project, service) == r.Name
}

// ServiceAlone returns a pack that has only the image and the configuration of s.
func (r *Root) ServiceAlone(s *Service) *Root {
	alone := *r
	alone.Version, alone.Layers, alone.Run = ImageVersion, nil, s.Run
	alone.Run.Confidential = r.Run.Confidential
	if r.Run.Confidential != "" {
		alone.Version = ConfidentialVersion
	}
	alone.Run.Project, alone.Run.Aliases = r.Run.Project, r.Run.Aliases
	for _, i := range s.Layers {
		alone.Layers = append(alone.Layers, r.Layers[i])
	}
	return &alone
}

var serviceName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,62}$`)

func (r *Root) validateServices() error {
	all := r.Run.Services
	if len(all) > run.MaxServices || len(all) > 0 && (r.Run.Image == "" || r.Run.Project == "") {
		return corruptf("%d services: at most %d are allowed, and they need images and a project", len(all), run.MaxServices)
	}
	for i := range all {
		s := &all[i]
		if !serviceName.MatchString(s.Name) || r.Run.FindService(s.Name) != s {
			return corruptf("the service name %.80q is invalid, or is used twice", s.Name)
		}
		if s.Run.Image == "" || len(s.Run.Services) > 0 {
			return corruptf("service %s is not a single image", s.Name)
		}
		for n, layer := range s.Layers {
			if layer < 0 || layer >= len(r.Layers) || slices.Contains(s.Layers[:n], layer) {
				return corruptf("service %s names layer %d, which is missing or named twice", s.Name, layer)
			}
		}
		if owner := r.Run.FindService(s.Network); s.Network != "" && (owner == nil || owner.Network != "") {
			return corruptf("service %s uses the network of %.80q, which has none", s.Name, s.Network)
		}
		for _, d := range s.DependsOn {
			// Dependencies come first, which rules out cycles.
			earlier := slices.ContainsFunc(all[:i], func(o Service) bool { return o.Name == d.Service })
			if !earlier || !slices.Contains([]string{run.AfterStart, run.AfterReady, run.AfterCompletion}, d.After) {
				return corruptf("service %s cannot wait until %.80q is %.20q", s.Name, d.Service, d.After)
			}
		}
		if err := s.Run.validate(); err != nil {
			return err
		}
	}
	return nil
}
