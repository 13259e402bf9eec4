package compose

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

const (
	// volumeLabel followed by a path is the key of the pack label that stores the Volume.Name.
	volumeLabel = "formation.volume:"
	// anchorVolume ties a replica to its volume disk once the file has no volume left.
	anchorVolume = copiesDir + "/kept"
)

// CompareVolumes adds findings about data that the release no longer mounts, or that another instance has. present is
// Deployed.Packs.
func (r *Release) CompareVolumes(present map[string]*rootnode.Root) {
	previous := findRunConfig(present, r.service.Instance)
	r.refuseDataOfOthers(present, listKnownHomes(previous))
	r.reportChangedMounts(listHomes(previous))
}

func findRunConfig(present map[string]*rootnode.Root, instance string) rootnode.RunConfig {
	return cmp.Or(present[instance], &rootnode.Root{}).Run
}

// KeepUnmountedData records the homes that the release does not mount, and keeps anonymous volumes out of them. img is
// the image of NewRelease, and present is Deployed.Packs.
func (r *Release) KeepUnmountedData(img *image.Image, present map[string]*rootnode.Root) error {
	if r.service.vm != nil { // Combine does the same
		return nil
	}
	previous := findRunConfig(present, r.service.Instance)
	dormant := lists.Filter(listKnownHomes(previous), func(h *home) bool { return h.name != "" && !hasPlace(r.service.homes, h.Place) })
	slices.SortFunc(dormant, func(a, b *home) int { return strings.Compare(a.OnDisk(), b.OnDisk()) })
	for _, h := range dormant {
		label, err := h.toLabel()
		if err != nil {
			return err
		}
		r.Run.Labels = append(r.Run.Labels, label)
	}
	r.separateAnonymousVolumes(listImageVolumes(img), dormant)
	return nil
}

// AddHomes returns the pack that serves as if it recorded the homes of a release that its instance has gone back from.
func AddHomes(serving, abandoned rootnode.RunConfig) (rootnode.RunConfig, error) {
	known := listKnownHomes(serving)
	for _, h := range listKnownHomes(abandoned) {
		if h.isAnonymous() || slices.ContainsFunc(known, func(o *home) bool { return o.Place == h.Place || o.name == h.name }) {
			continue
		}
		label, err := h.toLabel()
		if err != nil {
			return serving, err
		}
		serving.Labels = append(slices.Clip(serving.Labels), label)
	}
	return serving, nil
}

// separateAnonymousVolumes gives another place to each anonymous volume whose path is the place of a home with a name.
func (r *Release) separateAnonymousVolumes(ofImage []string, dormant []*home) {
	s := r.service
	isTaken := func(p run.Place) bool { return hasPlace(dormant, p) || hasPlace(s.homes, p) }
	separate := func(target string) string {
		place := placeByName(anonymousName("", target), isTaken)
		r.Run.Data.Hidden = append(slices.Clip(r.Run.Data.Hidden), place.Volume)
		r.Run.Data.Views = append(slices.Clip(r.Run.Data.Views), run.View{Place: place, Path: target})
		r.Run.Labels = slices.DeleteFunc(r.Run.Labels, func(l rootnode.EnvVar) bool { return l.Key == retiredLabel+place.Volume })
		return place.Volume
	}
	for n, v := range r.Run.Volumes {
		if hasPlace(dormant, run.Place{Volume: v.Path}) {
			r.Run.Volumes[n].Path = separate(v.Path)
		}
	}
	for _, target := range ofImage {
		if slices.Contains(s.hidden, target) && !s.hasMount(target) {
			r.Run.Volumes = append(r.Run.Volumes, run.Volume{Path: separate(target), Bytes: formfile.DefaultVolumeBytes})
		}
	}
}

func (r *Release) reportMount(level Level, target, format string, args ...any) {
	r.Findings = append(r.Findings, r.service.sources.newFinding(level, r.service.key("volumes").item(target), format, args...))
}

// refuseDataOfOthers refuses a name that is new to the instance, and whose data another instance has. own are the
// instance's earlier homes.
func (r *Release) refuseDataOfOthers(present map[string]*rootnode.Root, own []*home) {
	for _, h := range listHomes(r.Run) {
		hasName := func(o *home) bool { return o.name == h.name && !(o.isDormant && isLocalName(o.name)) }
		if h.name == "" || len(h.carry) > 0 || slices.ContainsFunc(own, func(o *home) bool { return o.name == h.name }) {
			continue
		}
		for _, instance := range sortedKeys(present) {
			if o, ok := lists.Find(listKnownHomes(present[instance].Run), hasName); ok && instance != r.service.Instance {
				r.reportMount(Refusal, h.target, "the data of %s is at %s in %s, and cannot move to another instance; "+
					"mount it in both services for one form up, so that they share a VM, or use a new name to begin anew", o.name, o.target, instance)
			}
		}
	}
}

// reportChangedMounts warns of the earlier homes that have lost their mounts or their names.
func (r *Release) reportChangedMounts(before []*home) {
	after := listHomes(r.Run)
	for _, h := range before {
		now, stays := lists.Find(after, func(o *home) bool { return o.Place == h.Place })
		isReplaced := slices.ContainsFunc(after, func(o *home) bool { return slices.Contains(o.listTargets(r.Run), h.target) })
		switch {
		case stays && h.name != "" && now.name != h.name:
			r.reportMount(Warning, h.target, "%s has the data of %s, because that path seems to have moved on this machine", now.name, h.name)
		case stays:
		case h.name == "":
			r.reportMount(Warning, h.target, "%s is no longer a volume; its data stays on the node, and returns when a volume is mounted there again", h.target)
		case isReplaced:
			r.reportMount(Warning, h.target, "%s has another volume now; the data of %s stays on the node, and returns under that name", h.target, h.name)
		default:
			r.reportMount(Warning, h.target, "%s is no longer a volume; the data of %s stays on the node, and returns under that name", h.target, h.name)
		}
	}
}

// KeepVolumeDisk adds anchorVolume if the release has no volume. Call it for an instance that had
// volumes: otherwise its replica could move away from the data, and form down would delete it.
func (r *Release) KeepVolumeDisk() {
	if len(r.Run.Volumes) == 0 {
		r.Run.Volumes = []run.Volume{{Path: anchorVolume, Bytes: run.MinVolumeBytes}}
	}
}

// isSameConfig compares as JSON, because a stored pack does not distinguish empty lists from absent ones.
func isSameConfig(a, b rootnode.RunConfig) (bool, error) {
	x, err := json.Marshal(a)
	if err != nil {
		return false, err
	}
	y, err := json.Marshal(b)
	return bytes.Equal(x, y), err
}

// KeepAliases keeps the old aliases, and so avoids a restart, if only aliases changed that the
// service does not seem to use. old is its current configuration, with the same files.
func (r *Release) KeepAliases(old rootnode.RunConfig) error {
	s, kept := r.service, r.Run
	kept.Aliases = old.Aliases
	if same, err := isSameConfig(kept, old); !same {
		return err
	}
	settings := strings.ToLower(fmt.Sprintf("%s %s %s %s", slices.Collect(maps.Values(r.Variables)), s.Secrets, r.Run.Entrypoint, r.Run.Env))
	for _, a := range old.Aliases {
		_, isService := s.siblings[a.Name]
		if !slices.Contains(s.Aliases, a) && (isService || strings.Contains(settings, a.Name)) {
			return nil
		}
	}
	var missing []string
	for _, a := range s.Aliases {
		if slices.Contains(old.Aliases, a) {
			continue
		}
		moved := slices.ContainsFunc(old.Aliases, func(o run.Alias) bool { return o.Name == a.Name })
		awaited := slices.ContainsFunc(s.DependsOn, func(d Dependency) bool { return run.ServiceInstance(s.project, d.Service) == a.Instance })
		if moved || awaited || a.Instance == s.Instance || strings.Contains(settings, a.Name) {
			return nil
		}
		missing = append(missing, a.Name)
	}
	r.Run = kept
	if len(missing) > 0 {
		r.Findings = append(r.Findings, s.sources.newFinding(Note, s.key(),
			"does not know the name %s yet; if it needs to: form up --force-recreate %s", strings.Join(missing, " or "), s.Name))
	}
	return nil
}
