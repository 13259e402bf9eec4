package compose

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/run"
)

const (
	// volumeLabel followed by a path is the key of the pack label that stores the Volume.Name.
	volumeLabel = "formation.volume:"
	// anchorVolume ties a replica to its volume disk once the file has no volume left.
	anchorVolume = copiesDir + "/kept"
)

// CompareVolumes adds findings about data that the release would no longer see. Here, data belong
// to an instance; in Docker they follow the volume's name. present is Deployed.Packs.
func (r *Release) CompareVolumes(present map[string]*store.Root) {
	s := r.service
	report := func(level Level, target, format string, args ...any) {
		r.Findings = append(r.Findings, s.sources.newFinding(level, s.key("volumes").item(target), format, args...))
	}
	var before []*home
	if own := present[s.Instance]; own != nil {
		before = listHomes(own.Run)
	}
	after := listHomes(r.Run)
	find := func(list []*home, h *home) int {
		return slices.IndexFunc(list, func(o *home) bool { return o.Place == h.Place })
	}
	for _, h := range after {
		old := ""
		if at := find(before, h); at >= 0 {
			old = before[at].name
		}
		if h.name == "" || old == h.name || len(h.carry) > 0 {
			continue
		}
		if old != "" {
			report(Warning, h.target, "%s has the data of %s, because it is mounted at the same path", h.name, old)
		}
		for _, instance := range sortedKeys(present) {
			for _, o := range listHomes(present[instance].Run) {
				if o.name == h.name && instance != s.Instance {
					report(Refusal, h.target, "the data of %s is at %s in %s, and cannot move here; mount it there again, or begin anew after form rm %[3]s", o.name, o.target, instance)
				}
			}
		}
	}
	for _, h := range before {
		if find(after, h) < 0 {
			report(Warning, h.target, "%s is no longer a volume; its data stays on the node, and returns when a volume is mounted there again", h.target)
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
func isSameConfig(a, b store.RunConfig) (bool, error) {
	x, err := json.Marshal(a)
	if err != nil {
		return false, err
	}
	y, err := json.Marshal(b)
	return bytes.Equal(x, y), err
}

// KeepAliases keeps the old aliases, and so avoids a restart, if only aliases changed that the
// service does not seem to use. old is its current configuration, with the same files.
func (r *Release) KeepAliases(old store.RunConfig) error {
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
