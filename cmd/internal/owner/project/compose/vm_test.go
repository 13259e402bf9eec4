package compose

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

func sharingFile(services ...string) string {
	return "volumes: {aa: , bb: , cc: }\nservices:\n  " + strings.ReplaceAll(strings.Join(services, "\n  "), ": {", ": {image: app, ")
}

func describeInstances(p *Project) string {
	var list []string
	for _, s := range p.ListInstances() {
		text := strings.TrimPrefix(s.Instance, "shop-")
		if s.vm != nil {
			var names []string
			for _, m := range s.vm.Members {
				names = append(names, m.ListCopies()...)
			}
			text += fmt.Sprint(names)
		}
		list = append(list, text)
	}
	return strings.Join(list, " ")
}

func TestWhichServicesShareAVM(t *testing.T) {
	for want, services := range map[string][]string{
		"a[a b] c":        {"a: {volumes: [aa:/x]}", "b: {volumes: ['aa:/y:ro']}", "c: {volumes: [bb:/x]}"},
		"b[a b]":          {"a: {volumes: [./m/in:/x]}", "b: {volumes: [./m/:/y], ports: [80]}"},
		"a b":             {"a: {volumes: ['./m:/x:ro']}", "b: {volumes: ['./m:/y:ro']}"},
		"a[b a]":          {"a: {network_mode: 'service:b'}", "b: {}"},
		"a[a c]":          {"a: {network_mode: 'container:vpn'}", "c: {container_name: vpn}"},
		"a[c b a]":        {"a: {volumes_from: [b]}", "b: {volumes_from: ['c:ro']}", "c: {}"},
		"a[c b a] d":      {"a: {volumes: [aa:/x], depends_on: [b]}", "b: {depends_on: [c, d]}", "c: {volumes: [aa:/x]}", "d: {}"},
		"a[a b b-2]":      {"a: {volumes: [aa:/var/run]}", "b: {volumes: [aa:/run], scale: 2}"},
		"a":               {"a: {volumes: [aa:/x]}", "b: {volumes: [aa:/x], profiles: [tools]}"},
		"a[a b c] d[d e]": {"a: {volumes: [aa:/x]}", "b: {volumes: [aa:/x, bb:/y]}", "c: {volumes: [bb:/x]}", "d: {volumes: [cc:/x]}", "e: {volumes: [cc:/x]}"},
	} {
		p := loadProject(t, sharingFile(services...), files{"m/in/f": "f"})
		if got := describeInstances(p); got != want || p.IsRefused() {
			t.Errorf("%q: got %s with %v, want %s", services, got, p.Findings, want)
		}
	}
	p := loadProject(t, sharingFile("a: {volumes: [aa:/x]}", "b: {volumes: [aa:/x], depends_on: [c]}", "c: {}", "d: {}"), nil, func(o *Options) { o.Services = []string{"a"} })
	expectEqual(t, "form up a", describeInstances(p), "a[a b] c")
	expectFindings(t, loadProject(t, sharingFile("a: {network_mode: 'container:other', volumes_from: ['container:other']}"), nil).Findings,
		`compose.yaml:3: error: services.a.network_mode: "container:other" names no other active service`, `compose.yaml:3: error: services.a.volumes_from: …names no other`)
}

// releaseAll does what form up does for present instances, with an image that has VOLUME /image if
// withVolume names the service. It returns nil for a refusal.
func releaseAll(t *testing.T, text string, present map[string]*rootnode.Root, withVolume string) map[string]*rootnode.Root {
	t.Helper()
	p, err := loadProject(t, text, nil).Inherit(t.Context(), Deployed{Packs: present})
	check(t, err)
	release := func(s *Service) *Release {
		img := &image.Image{Name: "app"}
		img.Config.Cmd = []string{"/app"}
		if strings.Contains(withVolume, s.Name) {
			img.Config.Volumes = map[string]struct{}{"/image": {}}
		}
		return inheritRelease(t, s, img, present)
	}
	next := map[string]*rootnode.Root{}
	for _, s := range p.ListInstances() {
		var r *Release
		if s.vm == nil {
			r = release(s)
		} else {
			var parts []Part
			for _, m := range s.vm.Members {
				parts = append(parts, Part{Release: release(m)})
			}
			r, _, err = s.Combine(parts)
			check(t, err)
		}
		r.CompareVolumes(present)
		if old := present[s.Instance]; old != nil && len(old.Run.Volumes) > 0 {
			r.KeepVolumeDisk()
		}
		p.Findings = append(p.Findings, r.Findings...)
		next[s.Instance] = &rootnode.Root{Name: s.Instance, Run: r.Run}
	}
	if p.IsRefused() {
		return nil
	}
	for name, old := range present { // an instance with data is never deleted
		if next[name] == nil && len(old.Run.Volumes) > 0 {
			next[name] = old
		}
	}
	return next
}

// findData returns the instance and the folder of its volume disk that a service sees at a path.
func findData(packs map[string]*rootnode.Root, service, target string) string {
	for _, instance := range sortedKeys(packs) {
		cfg := packs[instance].Run
		if s := cfg.FindService(service); s != nil {
			cfg = s.Run
		} else if instance != "shop-"+service || len(cfg.Services) > 0 {
			continue
		}
		if at := slices.IndexFunc(cfg.Data.Views, func(v run.View) bool { return v.Path == target }); at >= 0 {
			return instance + ":" + cfg.Data.Views[at].OnDisk()
		}
		if slices.ContainsFunc(cfg.Volumes, func(v run.Volume) bool { return v.Path == target }) {
			return instance + ":" + run.Place{Volume: target}.OnDisk()
		}
	}
	return ""
}

func describePacks(packs map[string]*rootnode.Root) (all []string) {
	for _, name := range sortedKeys(packs) {
		all = append(all, fmt.Sprintf("%s: %+v", name, packs[name].Run))
	}
	return all
}

func TestImageVolumesAreSharedOnlyByVolumesFrom(t *testing.T) {
	packs := releaseAll(t, sharingFile("a: {volumes: [aa:/x]}", "b: {volumes: [aa:/x]}", "c: {volumes_from: [a]}"), nil, "abc")
	if a, b, c := findData(packs, "a", "/image"), findData(packs, "b", "/image"), findData(packs, "c", "/image"); a == "" || b == "" || a == b || a != c {
		t.Errorf("a has %s, b %s and c %s", a, b, c)
	}
}

// Whichever services join and leave, form up refuses, or every mount that stays shows the data that
// it showed before, and all mounts of one source show the same.
func TestDataStaysWhenServicesJoinAndLeave(t *testing.T) {
	sources := []string{"aa", "bb", "./m", "./n.json"}
	target := func(source string) string { return "/at-" + strings.TrimPrefix(source, "./") }
	rapid.Check(t, func(r *rapid.T) {
		var packs map[string]*rootnode.Root
		data := map[string]string{} // by source, for those that are mounted
		for range 3 {
			var lines []string
			mounts := map[string][]string{}
			for _, service := range []string{"a", "b", "c"} {
				mounts[service] = rapid.SliceOfNDistinct(rapid.SampledFrom(sources), 0, 2, rapid.ID).Draw(r, service)
				var list []string
				for _, source := range mounts[service] {
					list = append(list, source+":"+target(source))
				}
				lines = append(lines, fmt.Sprintf("%s: {volumes: [%s]}", service, strings.Join(list, ", ")))
			}
			next := releaseAll(t, sharingFile(lines...), packs, "b")
			if next == nil {
				if packs == nil {
					r.Fatalf("a new project is refused: %q", lines)
				}
				continue
			}
			if again := releaseAll(t, sharingFile(lines...), next, "b"); fmt.Sprint(describePacks(again)) != fmt.Sprint(describePacks(next)) {
				r.Fatalf("a second form up of %q changes\n%v\nto\n%v", lines, describePacks(next), describePacks(again))
			}
			now := map[string]string{}
			look := func(service, source, target string) {
				place := findData(next, service, target)
				for other, at := range now {
					if (other == source) != (at == place) {
						r.Fatalf("%s is at %s, and %s at %s", source, place, other, at)
					}
				}
				now[source] = place
				if place == "" || data[source] != "" && data[source] != place {
					r.Fatalf("%s of %s was at %q, and is at %q after %q", source, service, data[source], place, lines)
				}
			}
			for _, service := range sortedKeys(mounts) {
				for _, source := range mounts[service] {
					look(service, source, target(source))
				}
			}
			look("b", "its image's volume", "/image")
			packs, data = next, now
		}
	})
}
