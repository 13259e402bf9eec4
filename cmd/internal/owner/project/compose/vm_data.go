package compose

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// The services of a SharedVM have their homes in common, and see them only through views. A new
// home's place follows from its name. A home that a service had while it ran alone stays in place.

// homeLabel followed by a home's name is the key of a label, whose value is a homeRecord. The pack of a SharedVM has
// one for every home, and that of a single service for those that it does not mount. Later packs repeat it.
const homeLabel = "formation.home:"

type homeRecord struct {
	run.Place
	Target string `json:"target"`
	File   bool   `json:"file,omitempty"`
}

func (h *home) toLabel() (rootnode.EnvVar, error) {
	value, err := json.Marshal(homeRecord{h.Place, h.target, h.file})
	return rootnode.EnvVar{Key: homeLabel + h.name, Value: string(value)}, err
}

// listRecordedHomes returns the homes that have a homeLabel.
func listRecordedHomes(cfg rootnode.RunConfig) (homes []*home) {
	for _, l := range cfg.Labels {
		var r homeRecord
		if name, ok := strings.CutPrefix(l.Key, homeLabel); ok && json.Unmarshal([]byte(l.Value), &r) == nil {
			homes = append(homes, &home{Place: r.Place, name: name, target: r.Target, file: r.File, isDormant: len(cfg.Services) == 0})
		}
	}
	return homes
}

// chooseSharedHomes gives each named volume and each writable local path of the services a home.
func (t *translator) chooseSharedHomes(vm *SharedVM, services []string, mountsOf map[string][]sourceMount) {
	type use struct {
		sourceMount
		service string
	}
	var uses []use
	for _, name := range services {
		for _, m := range mountsOf[name] {
			uses = append(uses, use{m, name})
		}
	}
	slices.SortStableFunc(uses, func(a, b use) int { return len(a.source) - len(b.source) }) // outer ones first
	all := &Service{Name: services[0], Instance: vm.Instance, Secrets: map[string][]byte{}}
	vm.data = all
	known := listKnownHomes(vm.previous)
	t.followRenamedMembers(vm, known, services, mountsOf)
	for _, h := range known {
		if h.name == "" {
			h.name = anonymousName(vm.own, h.target)
		}
		h.source, h.carry = t.resolveName(h.name), nil
		at := slices.IndexFunc(uses, func(u use) bool {
			return isWithin(h.source, u.source) || h.contains(u.source) && !(u.file && u.readOnly)
		})
		if other := all.findHome(h.source); at >= 0 && (other == nil || other.source != h.source) {
			h.at, all.homes = uses[at].at, append(all.homes, h)
		} else {
			vm.dormant = append(vm.dormant, h)
		}
	}
	for _, u := range uses {
		h := all.findHome(u.source)
		if (h == nil || h.source != u.source) && !(u.local && u.readOnly) {
			if earlier := vm.wakeHome(u.service, u.sourceMount); earlier != nil {
				h = earlier
			} else if h == nil {
				h = vm.addHome(u.sourceMount)
			}
		}
		if h != nil && h.source == u.source {
			h.size = max(h.size, u.size)
		}
	}
	slices.SortFunc(all.homes, func(a, b *home) int { return strings.Compare(a.OnDisk(), b.OnDisk()) })
	t.addHomeVolumes(all)
}

// wakeHome gives a mount the dormant home of its name, or else one that the service had at its path, and that takes
// the name. It returns nil if there is none.
func (vm *SharedVM) wakeHome(service string, m sourceMount) *home {
	at := slices.IndexFunc(vm.dormant, func(h *home) bool { return h.name == m.name })
	if at < 0 {
		at = slices.IndexFunc(vm.dormant, func(h *home) bool {
			wasThere := service == vm.own && h.target == m.target // also while it ran alone
			if old := vm.previous.FindService(service); old != nil {
				wasThere = wasThere && !strings.HasPrefix(h.Volume, copiesDir) ||
					slices.ContainsFunc(old.Run.Data.Views, func(v run.View) bool { return v.Path == m.target && v.Place == h.placeOf(h.source) })
			}
			return wasThere && h.takesName(m)
		})
	}
	if at < 0 {
		return nil
	}
	h := vm.dormant[at]
	h.name, h.source, h.at = m.name, m.source, m.at
	vm.dormant, vm.data.homes = slices.Delete(vm.dormant, at, at+1), append(vm.data.homes, h)
	return h
}

func (vm *SharedVM) addHome(m sourceMount) *home {
	isTaken := func(p run.Place) bool { return hasPlace(vm.data.homes, p) || hasPlace(vm.dormant, p) }
	h := &home{Place: placeByName(m.name, isTaken), name: m.name, source: m.source, target: m.target, file: m.file, at: m.at}
	if m.local && (m.file || len(vm.data.homes) >= maxOwnVolumes/2) {
		h.Place = run.Place{Volume: poolVolume, Sub: "shared-" + hashPath(m.name)}
		for isTaken(h.Place) {
			h.Sub += "+"
		}
	}
	vm.data.homes = append(vm.data.homes, h)
	return h
}

// translateSharedData is translateData for a member of a SharedVM.
func (t *translator) translateSharedData(s *Service) {
	s.homes = s.vm.data.homes
	s.shown = t.matchHomes(s)
	for _, h := range s.homes {
		for _, m := range s.shown[h] {
			if m.target == "/run" || m.target == "/var/run" { // the guest keeps its own files visible there
				m.target = "/run"
			} else if !t.checkTarget(s, m.at, run.Mount{Path: m.target}) {
				continue
			}
			s.Views = append(s.Views, run.View{Place: h.placeOf(m.source), Path: m.target, File: m.file, ReadOnly: m.readOnly})
		}
	}
	for _, v := range s.vm.data.Volumes {
		if slices.ContainsFunc(s.Views, func(view run.View) bool { return view.Volume == v.Path }) {
			s.Volumes, s.hidden = append(s.Volumes, v), append(s.hidden, v.Path)
		}
	}
}

// addSharedSeeds lists the local files of each home once, for all mounts. Each service that sees the
// whole home gets that seed, because a task runs it alone. In the VM, one of them merges it.
func (t *translator) addSharedSeeds(vm *SharedVM) {
	for _, h := range vm.data.homes {
		var mounts []sourceMount
		var whole, part []*Service
		for _, s := range vm.Members {
			for _, m := range s.shown[h] {
				m.of = s
				mounts = append(mounts, m)
			}
			if s.Replicas > 0 && slices.ContainsFunc(s.shown[h], func(m sourceMount) bool { return m.source == h.source }) {
				whole = append(whole, s)
			} else if s.Replicas > 0 && len(s.shown[h]) > 0 {
				part = append(part, s)
			}
		}
		if len(whole) == 0 {
			whole = part[:min(len(part), 1)]
		}
		if !isLocalName(h.name) {
			continue
		}
		found := &Service{Instance: vm.Instance, Secrets: map[string][]byte{}}
		t.addSeed(found, h, mounts)
		for _, s := range whole {
			s.seeds = append(s.seeds, found.seeds...)
			maps.Copy(s.Secrets, found.Secrets)
		}
	}
}
