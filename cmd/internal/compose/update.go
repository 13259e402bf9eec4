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

// volumeNames maps the paths of a pack's volumes to their names in the compose file.
func volumeNames(cfg store.RunConfig) map[string]string {
	names := map[string]string{}
	for _, v := range cfg.Volumes {
		names[v.Path] = ""
	}
	for _, l := range cfg.Labels {
		if target, ok := strings.CutPrefix(l.Key, volumeLabel); ok {
			names[target] = l.Value
		}
	}
	return names
}

// CompareVolumes adds findings about data that the release would no longer see. Here, a volume's
// data belong to an instance and a path; in Docker they follow the volume's name. present has the
// packs of the project's instances, by instance name.
func (r *Release) CompareVolumes(present map[string]*store.Root) {
	s := r.service
	report := func(level Level, target, format string, args ...any) {
		r.Findings = append(r.Findings, s.sources.newFinding(level, s.key("volumes").item(target), format, args...))
	}
	before, after := map[string]string{}, volumeNames(r.Run)
	if own := present[s.Instance]; own != nil {
		before = volumeNames(own.Run)
	}
	for _, v := range s.Volumes {
		if v.Name == "" || before[v.Path] == v.Name {
			continue
		}
		if old := before[v.Path]; old != "" {
			report(Warning, v.Path, "%s has the data of %s, because it is mounted at the same path", v.Name, old)
		}
		for _, instance := range sortedKeys(present) {
			for target, name := range volumeNames(present[instance].Run) {
				if name == v.Name {
					report(Refusal, v.Path, "the data of %s is at %s in %s, and cannot move here; mount it there again, or rename the volume to begin with an empty one", name, target, instance)
				}
			}
		}
	}
	for _, target := range sortedKeys(before) {
		if _, stays := after[target]; !stays && target != anchorVolume {
			report(Warning, target, "%s is no longer a volume; its data stays on the node, and returns when a volume is mounted there again", target)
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

// KeepAliases keeps the old aliases, and so avoids a restart, if only aliases changed that the
// service does not seem to use. old is its current configuration, with the same files.
func (r *Release) KeepAliases(old store.RunConfig) error {
	s, kept := r.service, r.Run
	kept.Aliases = old.Aliases
	// Compare as JSON, because a stored pack does not distinguish empty lists from absent ones.
	x, err := json.Marshal(kept)
	if err != nil {
		return err
	}
	y, err := json.Marshal(old)
	if err != nil || !bytes.Equal(x, y) {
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
