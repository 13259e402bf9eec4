package compose

import (
	"cmp"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// SharedVM is one instance that runs several services, because they share data or a network.
type SharedVM struct {
	Instance string
	Members  []*Service // the selected ones; each comes after those that it depends on

	own      string             // the service that Instance is named after; it need not be a member
	previous rootnode.RunConfig // of Instance; may be zero
	data     *Service           // has the homes and volumes of all members
	dormant  []*home            // the homes of previous that no mount reaches
	// vanished are the services of previous that have left the file. heirsOfMounts has the new service that mounts the
	// data of such a one.
	vanished      []string
	heirsOfMounts map[string]string
}

// serviceSets is a partition of services. It maps each to the one that stands for its set.
type serviceSets map[string]string

func (s serviceSets) join(a, b string) {
	from, to := max(s[a], s[b]), min(s[a], s[b])
	for name := range s {
		if s[name] == from {
			s[name] = to
		}
	}
}

func (s serviceSets) listMates(name string) []string {
	return slices.DeleteFunc(sortedKeys(s), func(other string) bool { return s[other] != s[name] })
}

// anonymousName names an anonymous volume, or one of the image, among those of a SharedVM.
func anonymousName(service, target string) string {
	return "@" + service + ":" + url.PathEscape(target)
}

// findContainer returns the service that a value such as "service:db" or "container:db-1" names, or "".
func (t *translator) findContainer(ref string) string {
	kind, name, _ := strings.Cut(ref, ":")
	if _, exists := t.all[name]; kind == "service" && exists {
		return name
	} else if kind != "container" || name == "" {
		return ""
	}
	for _, service := range sortedKeys(t.all) {
		if t.all[service].ContainerName == name || t.project.Name+"-"+service+"-1" == name {
			return service
		}
	}
	return ""
}

// parseVolumesFrom returns the service of an entry of volumes_from, or "".
func (t *translator) parseVolumesFrom(entry string) (service string, readOnly bool) {
	entry, readOnly = strings.CutSuffix(strings.TrimSuffix(entry, ":rw"), ":ro")
	if !strings.HasPrefix(entry, "container:") {
		entry = "service:" + strings.TrimPrefix(entry, "service:")
	}
	return t.findContainer(entry), readOnly
}

// listSharedVolumes returns the mounts of a service in a SharedVM, with those of volumes_from. Anonymous
// volumes have names. visited has the services that led here.
func (t *translator) listSharedVolumes(service string, visited ...string) (list []types.ServiceVolumeConfig) {
	if slices.Contains(visited, service) {
		return nil
	}
	for _, v := range t.all[service].Volumes {
		if v.Target = path.Join("/", v.Target); v.Type == types.VolumeTypeVolume && v.Source == "" {
			v.Source = anonymousName(service, v.Target)
		}
		if v.Type != types.VolumeTypeTmpfs || len(visited) == 0 {
			list = append(list, v)
		}
	}
	for _, entry := range t.all[service].VolumesFrom {
		other, readOnly := t.parseVolumesFrom(entry)
		for _, v := range t.listSharedVolumes(other, append(visited, service)...) {
			if v.ReadOnly = v.ReadOnly || readOnly; !slices.ContainsFunc(list, func(o types.ServiceVolumeConfig) bool { return o.Target == v.Target }) {
				list = append(list, v)
			}
		}
	}
	return list
}

// listSourceMounts returns the mounts that a service would have in a SharedVM, without findings.
func (t *translator) listSourceMounts(service string) []sourceMount {
	quiet := *t
	quiet.out, quiet.deployed = &Project{}, Deployed{}
	s := &Service{Name: service, Secrets: map[string][]byte{}, config: t.all[service], copies: map[string]fileCopy{}, vm: &SharedVM{}}
	for _, v := range t.listSharedVolumes(service) {
		quiet.translateVolume(s, v)
	}
	return s.sourceMounts
}

// groupServices decides which services share a VM, and selects all of a VM's services if one is
// selected. active are the services of the active profiles.
func (t *translator) groupServices(active *types.Project) (err error) {
	selected := t.project.ServiceNames()
	t.project = active
	names, sets, mounts := active.ServiceNames(), serviceSets{}, map[string][]sourceMount{}
	for _, name := range names {
		sets[name], mounts[name] = name, t.listSourceMounts(name)
	}
	tied := map[string][]string{} // for each service, the present shared VMs that have its data
	for n, name := range names {
		c := active.Services[name]
		others := []string{t.findContainer(c.NetworkMode)}
		for _, entry := range c.VolumesFrom {
			other, _ := t.parseVolumesFrom(entry)
			others = append(others, other)
		}
		tied[name] = t.findDataOf(name, mounts[name])
		for _, other := range names[:n] {
			if t.shareData(mounts[name], mounts[other]) || slices.ContainsFunc(tied[name], func(i string) bool { return slices.Contains(tied[other], i) }) {
				others = append(others, other)
			}
		}
		for _, other := range others {
			if sets[other] != "" {
				sets.join(name, other)
			}
		}
	}
	joinCycles(sets, active.Services)
	for asked := 0; asked < len(selected); selected = t.project.ServiceNames() {
		asked = len(selected)
		for _, name := range selected[:asked] {
			selected = append(selected, sets.listMates(name)...)
		}
		if t.project, err = active.WithSelectedServices(selected); err != nil {
			return err
		}
	}
	t.vms = map[string]*SharedVM{}
	for _, name := range selected {
		if mates := sets.listMates(name); t.vms[name] == nil && (len(mates) > 1 || len(tied[name]) > 0) {
			vm := t.chooseInstance(mates, tied)
			for _, mate := range mates {
				t.vms[mate] = vm
			}
			t.chooseSharedHomes(vm, mates, mounts)
			t.out.SharedVMs = append(t.out.SharedVMs, vm)
		}
	}
	return nil
}

func (t *translator) shareData(some, others []sourceMount) bool {
	return slices.ContainsFunc(some, func(a sourceMount) bool {
		return slices.ContainsFunc(others, func(b sourceMount) bool { return t.sharesData(a, b) })
	})
}

// sharesData reports whether two mounts of different services must show the same writes. It looks
// only at paths, never into a folder.
func (t *translator) sharesData(a, b sourceMount) bool {
	outer, inner := a, b
	if len(a.source) > len(b.source) {
		outer, inner = b, a
	}
	switch {
	case !isWithin(inner.source, outer.source) || a.local && a.readOnly && b.readOnly:
		return false
	case inner.source == outer.source || !a.local:
		return true
	}
	// A mount of the whole project brings its sources, and does not aim at the data of other services.
	return !isWithin(t.resolveName("./"), outer.source) && !(inner.file && inner.readOnly)
}

// findDataOf returns the present shared VMs that a service cannot leave: those that have its data,
// and the one with its name if that has any data.
func (t *translator) findDataOf(service string, mounts []sourceMount) (instances []string) {
	isStillMounted := func(v run.View) bool { // perhaps under another name; see wakeHome
		return slices.ContainsFunc(mounts, func(m sourceMount) bool { return m.target == v.Path && !(m.local && m.readOnly) })
	}
	for _, instance := range sortedKeys(t.previous) {
		old := t.previous[instance]
		if len(old.Services) == 0 || len(old.Volumes) == 0 {
			continue
		}
		ran := old.FindService(service)
		if instance == run.ServiceInstance(t.out.Name, service) || ran != nil && slices.ContainsFunc(ran.Run.Data.Views, isStillMounted) ||
			slices.ContainsFunc(listHomes(old), func(h *home) bool {
				had := sourceMount{source: t.resolveName(h.name), local: isLocalName(h.name), file: h.file}
				return strings.HasPrefix(h.name, anonymousName(service, "")) ||
					t.shareData(mounts, []sourceMount{had}) && !t.isSuperseded(h, instance, service)
			}) {
			instances = append(instances, instance)
		}
	}
	return instances
}

// isSuperseded reports whether no service of a shared VM mounts one of its homes, and a service has begun anew with that
// name in another instance.
func (t *translator) isSuperseded(h *home, instance, service string) bool {
	for _, s := range t.previous[instance].Services {
		if slices.ContainsFunc(s.Run.Data.Views, func(v run.View) bool { return v.Volume == h.Volume && strings.HasPrefix(v.Sub, h.Sub) }) {
			return false
		}
	}
	return slices.ContainsFunc(sortedKeys(t.previous), func(other string) bool {
		cfg := t.previous[other]
		runs := other == run.ServiceInstance(t.out.Name, service) || cfg.FindService(service) != nil
		return other != instance && runs && slices.ContainsFunc(listHomes(cfg), func(o *home) bool { return o.name == h.name })
	})
}

// joinCycles unites the sets that would wait for each other, as when a service starts between two
// services of one VM.
func joinCycles(sets serviceSets, services types.Services) {
	reaches := func(from, to string) bool {
		seen := []string{sets[from]}
		for n := 0; n < len(seen); n++ {
			for _, name := range sets.listMates(seen[n]) {
				for dependency := range services[name].DependsOn {
					if next := sets[dependency]; next != "" && !slices.Contains(seen, next) {
						seen = append(seen, next)
					}
				}
			}
		}
		return slices.Contains(seen, sets[to])
	}
	names := sortedKeys(sets)
	for _, a := range slices.DeleteFunc(slices.Clone(names), func(name string) bool { return len(sets.listMates(name)) == 1 }) {
		for _, b := range names {
			if sets[a] != sets[b] && reaches(a, b) && reaches(b, a) {
				sets.join(a, b)
			}
		}
	}
}

// chooseInstance picks the instance for services that share a VM: the one that has their data, or
// else the one that runs them, or else that of the service which the outside talks to.
func (t *translator) chooseInstance(services []string, tied map[string][]string) *SharedVM {
	var withData []string
	best, bestRank := "", -1
	for _, name := range services {
		c, instance := t.all[name], run.ServiceInstance(t.out.Name, name)
		old := t.previous[instance]
		withData = append(withData, tied[name]...)
		if len(old.Volumes) > 0 || slices.ContainsFunc(old.Mounts, func(m run.Mount) bool { return m.Kind == run.MountCopy && !m.ReadOnly }) {
			withData = append(withData, instance)
		}
		settings, _ := c.Extensions[extension].(map[string]any)
		rank := 0
		isPublic := slices.Contains(t.options.Public, name) || settings["public"] != nil
		for _, matters := range []bool{len(old.Services) > 0, isPublic, old.Image != "", len(c.Ports) > 0, len(c.Profiles) == 0} {
			rank *= 2
			if matters {
				rank++
			}
		}
		if rank > bestRank {
			best, bestRank = instance, rank
		}
	}
	slices.Sort(withData)
	withData = slices.Compact(withData)
	slices.SortStableFunc(withData, func(a, b string) int { return len(listHomes(t.previous[b])) - len(listHomes(t.previous[a])) })
	if len(withData) > 0 {
		best = withData[0]
		for _, other := range withData[1:] {
			t.refuseUnion(services, best, other)
		}
	}
	vm := &SharedVM{Instance: best, own: strings.TrimPrefix(best, t.out.Name+"-"), previous: t.previous[best]}
	for name := range t.all {
		if run.ServiceInstance(t.out.Name, name) == best {
			vm.own = name
		}
	}
	return vm
}

func (t *translator) refuseUnion(services []string, kept, other string) {
	old := t.previous[other]
	var names, paths []string
	for _, s := range old.Services {
		names = append(names, run.ServiceInstance(t.out.Name, s.Name))
		for _, v := range s.Run.Data.Views {
			paths = append(paths, names[len(names)-1]+":"+v.Path)
		}
	}
	if len(old.Services) == 0 {
		names = []string{other}
		for _, h := range listHomes(old) {
			paths = append(paths, other+":"+h.target)
		}
		for _, m := range old.Mounts {
			if m.Kind == run.MountCopy && !m.ReadOnly {
				paths = append(paths, other+":"+m.Path)
			}
		}
	}
	t.addFinding(Refusal, key{"services", services[len(services)-1], "volumes"},
		"%s need one VM, but %s and %s both have data, which cannot move to another disk; save what you need of %s with form cp, run form rm %s and form up, and copy it back",
		strings.Join(services, " and "), kept, other, cmp.Or(strings.Join(paths, ", "), other), strings.Join(names, " "))
}

// translateSharing makes s a member of its VM, and checks the keys that name other services.
func (t *translator) translateSharing(s *Service) {
	if s.vm = t.vms[s.Name]; s.vm != nil {
		s.RunsIn, s.config.Volumes = s.vm.Instance, t.listSharedVolumes(s.Name)
	}
	isMate := func(other string) bool { return other != s.Name && s.vm != nil && t.vms[other] == s.vm }
	switch mode := s.config.NetworkMode; {
	case mode == "" || mode == "bridge" || mode == "default":
	case isMate(t.findContainer(mode)):
		s.network = t.findContainer(mode)
	case strings.Contains(mode, ":"):
		t.addFinding(Refusal, s.key("network_mode"), "%q names no other active service of this project; write service:NAME", mode)
	default:
		t.addFinding(Refusal, s.key("network_mode"), "%q is not supported: a service runs in a VM, with its own address; remove the key and list its ports", mode)
	}
	for _, entry := range s.config.VolumesFrom {
		other, readOnly := t.parseVolumesFrom(entry)
		s.volumesFrom = append(s.volumesFrom, volumesSource{other, readOnly})
		if !isMate(other) {
			t.addFinding(Refusal, s.key("volumes_from"), "%q names no other active service of this project; write the name of one", entry)
		}
	}
}

// volumesSource is an entry of volumes_from.
type volumesSource struct {
	service  string
	readOnly bool
}

// finishSharedVMs follows the translation of all services.
func (t *translator) finishSharedVMs() {
	var add func(s *Service, waiting ...*Service)
	add = func(s *Service, waiting ...*Service) {
		if slices.Contains(s.vm.Members, s) || slices.Contains(waiting, s) {
			return
		}
		for _, other := range t.out.Services {
			if other.vm == s.vm && slices.ContainsFunc(s.DependsOn, func(d Dependency) bool { return d.Service == other.Name }) {
				add(other, append(waiting, s)...)
			}
		}
		s.vm.Members = append(s.vm.Members, s)
	}
	for _, s := range t.out.Services {
		if s.vm != nil {
			add(s)
		}
		s.callsSharedVM = s.vm == nil && slices.ContainsFunc(t.out.Services, func(o *Service) bool { return o.vm != nil && o.Instance != o.RunsIn && s.refersTo(o) })
	}
	for _, vm := range t.out.SharedVMs {
		t.addSharedSeeds(vm)
		t.describeSharedVM(vm)
	}
}

// refersTo reports whether s depends on another service, or its settings mention that one.
func (s *Service) refersTo(other *Service) bool {
	name := regexp.MustCompile(`(?i)\b` + regexp.QuoteMeta(other.Name) + `\b`)
	_, depends := s.config.DependsOn[other.Name]
	for _, value := range s.variables {
		depends = depends || name.MatchString(value)
	}
	return depends || slices.ContainsFunc(slices.Concat(s.config.Command, s.config.Entrypoint), name.MatchString)
}

func (t *translator) describeSharedVM(vm *SharedVM) {
	var names []string
	for _, s := range vm.Members {
		for n, name := range s.ListCopies() {
			names = append(names, name)
			if n > 0 && slices.Contains(t.out.DeclaredInstances, run.ServiceInstance(s.project, name)) {
				t.addFinding(Refusal, s.key(), "its replica %s would have the name of another service; rename one", name)
			}
		}
		if s.Replicas > 1 {
			t.addFinding(Note, s.key(), "its replicas share a VM, as the services %s", strings.Join(s.ListCopies(), ", "))
		}
	}
	at := vm.Members[0].key()
	switch {
	case len(names) > run.MaxServices:
		t.addFinding(Refusal, at, "%s need one VM, which runs at most %d services; share fewer volumes", strings.Join(names, ", "), run.MaxServices)
	case len(names) > 1:
		t.addFinding(Note, at, "%s share data or a network, so they run in one VM, and a change to one restarts all",
			strings.Join(slices.Sorted(slices.Values(names)), ", "))
	}
	for _, old := range vm.previous.Services {
		if _, selected := t.project.Services[old.Name]; !selected && !slices.Contains(names, old.Name) {
			t.addFinding(Warning, at, "%s is no longer in the file or in an active profile, so it stops running in %s; its volumes stay", old.Name, vm.Instance)
		}
	}
}
