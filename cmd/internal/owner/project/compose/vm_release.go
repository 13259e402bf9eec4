package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// maxSharedLayers leaves room for the two layers of the base among those of a VM.
const maxSharedLayers = rootnode.MaxLayers - 2

// SharedVM returns the VM that a result of ListInstances stands for, or that a service runs in. It may be nil.
func (s *Service) SharedVM() *SharedVM { return s.vm }

// ListInstances returns a Service for each instance of the project: the services that have a VM of
// their own, and one for each SharedVM. Their dependencies name only each other.
func (p *Project) ListInstances() (all []*Service) {
	instanceOf := map[string]string{}
	for _, s := range p.Services {
		instanceOf[s.Name] = s.Name
		if s.vm != nil {
			instanceOf[s.Name] = s.vm.own
		} else {
			own := *s
			all = append(all, &own)
		}
	}
	for _, vm := range p.SharedVMs {
		all = append(all, vm.asService())
	}
	for _, s := range all {
		s.DependsOn = slices.DeleteFunc(slices.Clone(s.DependsOn), func(d Dependency) bool { return instanceOf[d.Service] == s.Name })
		for n, d := range s.DependsOn {
			s.DependsOn[n].Service = instanceOf[d.Service]
		}
	}
	slices.SortFunc(all, func(a, b *Service) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

func (vm *SharedVM) asService() *Service {
	first := vm.Members[0]
	all := &Service{
		Name: vm.own, Instance: vm.Instance, Secrets: map[string][]byte{}, Restart: "on-failure",
		vm: vm, project: first.project, siblings: first.siblings, sources: first.sources,
	}
	for _, s := range vm.Members {
		for _, name := range s.ListCopies() {
			all.Replicas, all.Public, all.DependsOn = 1, all.Public || s.Public, append(all.DependsOn, s.DependsOn...)
			all.VCPU, all.MemoryBytes, all.DiskBytes = max(all.VCPU, s.VCPU), all.MemoryBytes+s.MemoryBytes, max(all.DiskBytes, s.DiskBytes)
			all.Borrowed += s.Borrowed
			for secret, value := range s.Secrets {
				if name != vm.own {
					secret = run.ServiceSecret(name, secret)
				}
				all.Secrets[secret] = value
			}
		}
		for _, a := range s.Aliases {
			if !slices.ContainsFunc(all.Aliases, func(o run.Alias) bool { return o.Name == a.Name }) {
				all.Aliases = append(all.Aliases, a)
			}
		}
	}
	all.MemoryBytes = min(all.MemoryBytes, formfile.MaxMemoryBytes)
	all.DiskBytes = max(all.DiskBytes, vm.previous.DiskBytes) // a disk that is kept cannot shrink
	return all
}

// ListCopies returns a name for each replica of a service in a SharedVM.
func (s *Service) ListCopies() (names []string) {
	for n := range min(s.Replicas, formfile.MaxReplicas) {
		names = append(names, s.Name)
		if n > 0 {
			names[n] += "-" + strconv.Itoa(n+1)
		}
	}
	return names
}

// Part is the release of a member of a SharedVM, with the layers of its image and its files.
type Part struct {
	*Release
	Layers []rootnode.Entry
}

// Combine makes the release and the image of a result of ListInstances that stands for a SharedVM.
// parts has the members with replicas, in their order. It fails with a message for the owner.
func (s *Service) Combine(parts []Part) (*Release, *image.Image, error) {
	r, img := &Release{Variables: map[string]string{}, service: s}, &image.Image{}
	r.Run = rootnode.RunConfig{VCPU: s.VCPU, MemoryBytes: s.MemoryBytes, BorrowedBytes: s.Borrowed, DiskBytes: s.DiskBytes}
	r.Run.Project, r.Run.Aliases = s.project, s.Aliases
	var names []string
	for _, p := range parts {
		service := s.vm.describeService(p, parts)
		for _, layer := range p.Layers {
			at := slices.IndexFunc(img.Layers, func(o rootnode.Entry) bool { return o.Root == layer.Root })
			if at < 0 {
				at, img.Layers = len(img.Layers), append(img.Layers, layer)
			}
			if !slices.Contains(service.Layers, at) { // the upper one of two equal layers repeats all of the lower
				service.Layers = append(service.Layers, at)
			}
		}
		r.Run.Sleep = p.Run.Sleep
		if p.Run.Sleep != parts[0].Run.Sleep {
			return nil, nil, fmt.Errorf("%s and %s share a VM, which sleeps as a whole; give both the same sleep", parts[0].service.Name, p.service.Name)
		}
		if err := cmp.Or(r.addPorts(p), r.addReplication(p), r.addFence(p, parts[0]), r.addMemberDomains(p, parts)); err != nil {
			return nil, nil, err
		}
		for _, name := range p.service.ListCopies() {
			service.Name, names = name, append(names, name)
			r.Run.Services = append(r.Run.Services, service)
			service.Run.Jobs = nil // only the first copy runs them
			for variable, value := range p.Variables {
				if name != s.vm.own {
					variable = run.ServiceVariable(name, variable)
				}
				r.Variables[variable] = value
			}
		}
		r.Findings, r.needsInputs = append(r.Findings, p.Findings...), r.needsInputs || p.needsInputs
		r.Run.Labels = append(r.Run.Labels, lists.Filter(p.Run.Labels, isLaterLabel)...)
	}
	r.Run.Labels = append(r.Run.Labels, s.vm.chooseFolders(r.Run)...)
	r.Run.Expose = placeSSHLast(r.Run.Expose)
	r.divideStopTime()
	shown := strings.Join(names, ", ")
	if len(img.Layers) > maxSharedLayers {
		return nil, nil, fmt.Errorf("%s need one VM, and their images have %d layers; a VM has at most %d, so build one image with fewer",
			shown, len(img.Layers), maxSharedLayers)
	}
	img.Name = fmt.Sprintf("%.400s", "services "+shown)
	r.Run.Image = img.Name
	if err := r.addSharedVolumes(); err != nil {
		return nil, nil, err
	}
	return r, img, r.Run.Settings.Check()
}

const (
	// defaultStopSeconds is Docker's time for a service without stop_grace_period.
	defaultStopSeconds = 10
	// sharedStopSeconds is the time that such a service has in a VM without any stop_grace_period.
	sharedStopSeconds = 30
)

// divideStopTime gives a shared VM the time to stop its services level by level, dependents first. By itself, a guest has time for two levels.
func (r *Release) divideStopTime() {
	levels, longest := 2, 0
	levelOf := map[string]int{}
	for _, s := range r.Run.Services {
		levelOf[s.Name] = 1
		for _, d := range s.DependsOn {
			levelOf[s.Name] = max(levelOf[s.Name], levelOf[d.Service]+1)
		}
		levels, longest = max(levels, levelOf[s.Name]), max(longest, s.Run.StopTimeout)
	}
	if levels > 2 {
		for n := range r.Run.Services {
			own := &r.Run.Services[n].Run.StopTimeout
			*own = cmp.Or(*own, sharedStopSeconds)
			longest = max(longest, *own)
		}
	}
	if longest > 0 {
		r.Run.StopTimeout = min(levels*max(longest, defaultStopSeconds), run.MaxStopTimeout)
	}
}

// describeService returns a member's entry in the pack, without its layers.
func (vm *SharedVM) describeService(p Part, parts []Part) rootnode.Service {
	s := p.service
	find := func(name string) *Part {
		if at := slices.IndexFunc(parts, func(o Part) bool { return o.service.Name == name }); at >= 0 {
			return &parts[at]
		}
		return nil
	}
	out := rootnode.Service{Run: p.Run, Job: s.Job}
	out.Run.Project, out.Run.Aliases, out.Run.Labels = "", nil, nil // the pack has them once
	for owner, steps := find(s.network), 0; owner != nil && steps < len(parts); owner, steps = find(owner.service.network), steps+1 {
		out.Network = owner.service.Name
	}
	conditions := map[string]string{Started: run.AfterStart, Healthy: run.AfterReady, Completed: run.AfterCompletion}
	for _, d := range s.DependsOn {
		if find(d.Service) != nil {
			out.DependsOn = append(out.DependsOn, run.Dependency{Service: d.Service, After: cmp.Or(conditions[d.Condition], run.AfterStart), Optional: !d.Required})
		}
	}
	var mountImageVolumes func(of *Part, readOnly bool, depth int)
	mountImageVolumes = func(of *Part, readOnly bool, depth int) {
		if of == nil || depth > len(parts) {
			return
		}
		for _, from := range of.service.volumesFrom {
			mountImageVolumes(find(from.service), readOnly || from.readOnly, depth+1)
		}
		for _, v := range of.imageVolumes {
			if !of.service.hasMount(v.Path) {
				vm.mountImageVolume(&out.Run, of.service.Name, v, readOnly)
			}
		}
	}
	mountImageVolumes(&p, false, 0)
	return out
}

// mountImageVolume adds a VOLUME of a service's image to cfg, unless something is mounted at its path.
func (vm *SharedVM) mountImageVolume(cfg *rootnode.RunConfig, service string, v run.Volume, readOnly bool) {
	hasView := slices.ContainsFunc(cfg.Data.Views, func(o run.View) bool { return o.Path == v.Path })
	hasMount := slices.ContainsFunc(cfg.Mounts, func(m run.Mount) bool { return m.Path == v.Path })
	if hasView || hasMount {
		return
	}
	name := anonymousName(service, v.Path)
	m := sourceMount{name: name, source: "volume:" + name, target: v.Path}
	h := vm.data.findHome(m.source)
	if h == nil {
		h = vm.wakeHome(service, m)
	}
	if h == nil {
		h = vm.addHome(m)
	}
	cfg.Data.Views = append(slices.Clone(cfg.Data.Views), run.View{Place: h.Place, Path: v.Path, ReadOnly: readOnly})
	if !slices.Contains(cfg.Data.Hidden, h.Volume) {
		cfg.Volumes = append(slices.Clone(cfg.Volumes), run.Volume{Path: h.Volume, Bytes: v.Bytes})
		cfg.Data.Hidden = append(slices.Clone(cfg.Data.Hidden), h.Volume)
	}
}

// addPorts exposes a member's ports on the VM, which has one address for ingress nodes.
func (r *Release) addPorts(p Part) error {
	for _, port := range p.Run.Expose {
		switch at := slices.IndexFunc(r.Run.Expose, func(o rootnode.Port) bool { return o.Port == port.Port && o.Proto == port.Proto }); {
		case at < 0:
			r.Run.Expose = append(r.Run.Expose, port)
		case port.Public && r.Run.Expose[at].Public:
			return fmt.Errorf("%s and another service of its VM both make port %d public; let one of them listen on another port", p.service.Name, port.Port)
		case port.Public:
			r.Run.Expose[at] = port
		}
	}
	if len(r.Run.Expose) > formfile.MaxExpose {
		return fmt.Errorf("the services of its VM have more than %d ports; list fewer", formfile.MaxExpose)
	}
	return nil
}

// addReplication applies a member's choice of copies to the VM, whose disks are copied as a whole.
func (r *Release) addReplication(p Part) error {
	wanted := p.Run.Replicate
	if has := r.Run.Replicate; has.Mode != "" && wanted.Mode != "" && has != wanted {
		return fmt.Errorf("%s has replicate: %s, and another service of its VM has %s; give both the same value", p.service.Name, wanted, has)
	}
	r.Run.Replicate = cmp.Or(wanted, r.Run.Replicate)
	return nil
}

// addSharedVolumes declares the volumes of all services, and records every home.
func (r *Release) addSharedVolumes() error {
	vm, volumes := r.service.vm, map[string]run.Volume{}
	for _, s := range r.Run.Services {
		for _, v := range s.Run.Volumes {
			volumes[v.Path] = v
		}
	}
	for _, name := range sortedKeys(volumes) {
		r.Run.Volumes, r.Run.Data.Hidden = append(r.Run.Volumes, volumes[name]), append(r.Run.Data.Hidden, name)
	}
	homes := slices.Concat(vm.data.homes, vm.dormant)
	slices.SortFunc(homes, func(a, b *home) int { return cmp.Compare(a.OnDisk(), b.OnDisk()) })
	for _, h := range homes {
		label, err := h.toLabel()
		if err != nil {
			return err
		}
		r.Run.Labels = append(r.Run.Labels, label)
		isShown := func(s rootnode.Service) bool {
			return slices.ContainsFunc(s.Run.Data.Views, func(v run.View) bool { return isWithin(v.OnDisk(), h.OnDisk()) })
		}
		if slices.Contains(vm.dormant, h) && (len(vm.previous.Services) == 0 || slices.ContainsFunc(vm.previous.Services, isShown)) {
			r.Findings = append(r.Findings, vm.Members[0].Finding(Warning, "volumes",
				fmt.Sprintf("no service mounts the data that was at %s; it stays in %s, and returns when it is mounted again", h.target, vm.Instance)))
		}
	}
	return nil
}
