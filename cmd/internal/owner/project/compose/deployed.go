package compose

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Deployed is what the swarm has of a project. The maps are by instance name.
type Deployed struct {
	Packs map[string]*rootnode.Root
	// Deleted are the last packs of services that have no instance. They pass on nothing of their volumes.
	Deleted map[string]*rootnode.Root
	// Secrets has no entry for an instance whose secrets the caller cannot read. It may have instances
	// that Packs lacks.
	Secrets map[string]map[string][]byte
	// FetchLayers returns the files of the Layers of one of the Packs or the Deleted.
	FetchLayers func(instance string) ([]string, error)
	// Abandoned has the files of the layers of each pack that an instance has gone back from.
	Abandoned map[string][][]string
	// Domains are the addresses that the project's files have given its instances, also to the Deleted.
	Domains []string
	// Checkout is the project's folder. Without it, no mounted files are compared.
	Checkout *checkout.Checkout
}

// inputsLabel followed by a service's name is the key of a pack label that has its inputs, as JSON.
const inputsLabel = "formation.inputs:"

// inputs says what a release took from the machine that made it. Members can read it, so it has no secret.
type inputs struct {
	// Set has the variables that had a value, each with a variable of the service that has the same value, or "".
	Set map[string]string `json:"set,omitempty"`
	// Plain has the values of those that appear only under plainKeys.
	Plain map[string]string `json:"plain,omitempty"`
	Unset []string          `json:"unset,omitempty"`
	// EnvFiles has the names that each env_file defined. A file with very many is left out.
	EnvFiles map[string][]string `json:"env_files,omitempty"`
	// Overrides are the compose files after the first that mention the service.
	Overrides    []string `json:"overrides,omitempty"`
	PublicByFile bool     `json:"public_by_file,omitempty"`
	// Files are the compose files, if an env file has chosen them.
	Files          []string `json:"files,omitempty"`
	NamedByEnvFile bool     `json:"named_by_env_file,omitempty"`
}

// isLaterLabel reports whether a label is one of a single service, and came after version 0381f0be.
func isLaterLabel(l rootnode.EnvVar) bool {
	return strings.HasPrefix(l.Key, inputsLabel) || strings.HasPrefix(l.Key, rootnode.ImagePortsLabel)
}

// storedService is a service in the release that serves. The zero value is a new service.
type storedService struct {
	instance  string
	member    string // its name, if its secrets have the names of a further service
	run       rootnode.RunConfig
	layers    []int // of the pack; nil: all
	inputs    inputs
	hasInputs bool // version 0381f0be recorded none
	isSealed  bool // its secrets cannot be read
	variables map[string]string
	secrets   map[string][]byte // of the instance
}

// listStored returns the deployed services, by the instance name that each would have alone.
func (d Deployed) listStored(project string) (map[string]storedService, error) {
	all, packs := map[string]storedService{}, map[string]*rootnode.Root{}
	for instance := range d.Secrets {
		packs[instance] = &rootnode.Root{}
	}
	maps.Copy(packs, d.Deleted)
	maps.Copy(packs, d.Packs)
	for _, instance := range sortedKeys(packs) {
		cfg, secrets := packs[instance].Run, d.Secrets[instance]
		parts := maps.Clone(secrets)
		maps.DeleteFunc(parts, func(name string, _ []byte) bool { return !run.IsVariablesSecret(name) })
		bundle, err := run.UnpackVariables(parts) // form up mends a partial bundle
		members := cfg.Services
		if len(members) == 0 {
			members = []rootnode.Service{{Name: strings.TrimPrefix(instance, project+"-"), Run: cfg}}
		}
		for _, m := range members {
			name := run.ServiceInstance(project, m.Name)
			isSealed := secrets == nil || err != nil
			s := storedService{instance: instance, run: m.Run, layers: m.Layers, secrets: secrets, isSealed: isSealed, variables: map[string]string{}}
			for _, entry := range bundle {
				if variable, value, _ := strings.Cut(entry, "="); !run.BelongsToFurtherService(variable) {
					s.variables[variable] = value
				}
			}
			if name != instance {
				s.member, s.variables = m.Name, run.VariablesOfService(m.Name, bundle)
			}
			for _, l := range cfg.Labels {
				if service, ok := strings.CutPrefix(l.Key, inputsLabel); ok && run.ServiceInstance(project, service) == name {
					if err := json.Unmarshal([]byte(l.Value), &s.inputs); err != nil {
						return nil, fmt.Errorf("the label %s in the pack of %s: %w", l.Key, instance, err)
					}
					s.hasInputs = true
				}
			}
			isDeleted := d.Deleted[instance] != nil
			if isDeleted {
				s.run.Expose, s.run.Data = nil, run.Data{}
				s.run.Mounts = slices.DeleteFunc(slices.Clone(s.run.Mounts), func(m run.Mount) bool { return m.Kind != run.MountSecret && m.Kind != run.MountCopy })
			}
			if other, twice := all[name]; !twice || !isDeleted && (s.member != "" || d.Deleted[other.instance] != nil) {
				all[name] = s
			}
		}
	}
	return all, nil
}

// readSecret returns the content of a secret file.
func (s storedService) readSecret(source string, parts int) (value []byte, ok bool) {
	for _, name := range run.SecretParts(source, parts) {
		if s.member != "" {
			name = run.ServiceSecret(s.member, name)
		}
		part, ok := s.secrets[name]
		if !ok {
			return nil, false
		}
		value = append(value, part...)
	}
	return value, true
}

func (s storedService) readSecretAt(target string) (value []byte, ok bool) {
	for _, m := range s.run.Mounts {
		if m.Kind == run.MountSecret && m.Path == target {
			return s.readSecret(m.Source, m.Parts)
		}
	}
	return nil, false
}

// Inherit translates a project again for its present instances. All data stays where the services have
// written it, and what this machine lacks is taken from the releases that serve.
func (p *Project) Inherit(ctx context.Context, d Deployed) (_ *Project, err error) {
	t := p.loaded
	t.deployed, t.previous, t.private = d, map[string]rootnode.RunConfig{}, slices.Clone(t.private)
	for name, root := range d.Packs {
		t.previous[name] = root.Run
	}
	if t.stored, err = d.listStored(p.Name); err != nil {
		return nil, err
	}
	t.out = &Project{Name: p.Name, Services: []*Service{}, Findings: []Finding{}}
	if d.Checkout != nil {
		for _, name := range t.options.Prune {
			if name, err = filepath.Abs(name); err != nil {
				return nil, err
			}
			d.Checkout.Pruned = append(d.Checkout.Pruned, followLinks(name))
		}
	}
	_, _ = captureWarnings(func() error { t.completeVariables(); return nil }) // its trials warn about unset variables
	return t.parseAndTranslate(ctx, (*translator).translateProject)
}

// Declares reports whether the file has the service of an instance. It works also for a refused project.
func (p *Project) Declares(instance string) bool { return p.loaded.findRaw(instance) != nil }

// nameFile returns a name for a file of the project that is the same in every checkout.
func (t *translator) nameFile(name string) string {
	if rel, err := filepath.Rel(t.details.WorkingDir, name); err == nil && filepath.IsLocal(rel) {
		return rel
	}
	return filepath.Base(name)
}

// checkOverrides refuses to drop the settings of a compose file that the owner has neither deleted nor left out.
func (t *translator) checkOverrides(s *Service) {
	m := checkout.Mount{Local: t.details.WorkingDir, Secrets: map[string]bool{}} // their content does not matter
	for n, f := range t.details.ConfigFiles {
		m.Secrets[t.nameFile(f.Filename)] = n > 0
		hasService := func(d document) bool { return findPath(d.root, "services", s.Name) != nil }
		if n > 0 && f.Filename != "-" && slices.ContainsFunc(t.sources.parsed[f.Filename], hasService) {
			s.inputs.Overrides = append(s.inputs.Overrides, t.nameFile(f.Filename))
		}
	}
	if t.deployed.Checkout == nil {
		return
	}
	if len(s.inputs.Overrides) > 0 {
		t.deployed.Checkout.Add(m)
	}
	if t.namesFiles() {
		return
	}
	lacking := checkout.Lacking{}
	for _, name := range s.stored.inputs.Overrides {
		if !m.Ships(name) {
			lacking[name] = checkout.Secret
		}
	}
	d, err := t.deployed.Checkout.Compare(t.ctx, m, lacking)
	if err != nil {
		t.addFinding(Refusal, s.key(), "cannot compare its compose files: %v", err)
	}
	for _, name := range slices.Concat(d.Kept, d.Excluded) {
		t.addFinding(Refusal, s.key(), "runs with settings from %s, which this command does not read; use -f %s -f %[1]s, or drop them with -f %[2]s alone",
			name, showPath(t.sources.first))
	}
}

// listRunningMembers returns the services of the file that run in shared VMs.
func (t *translator) listRunningMembers() []string {
	return lists.Filter(sortedKeys(t.all), func(name string) bool {
		return len(t.previous[t.stored[run.ServiceInstance(t.out.Name, name)].instance].Services) > 0
	})
}

// addInputs records the service's inputs in its release.
func (r *Release) addInputs() error {
	s := r.service
	text, err := json.Marshal(s.inputs)
	if string(text) != "{}" || len(r.Variables) > 0 {
		r.Run.Labels = append(r.Run.Labels, rootnode.EnvVar{Key: inputsLabel + s.Name, Value: string(text)})
	}
	hasInputs := len(s.inputs.Unset)+len(s.inputs.Plain)+len(s.inputs.Overrides)+len(s.inputs.Files) > 0
	changesVariables := !s.stored.isSealed && !maps.Equal(s.stored.variables, r.Variables)
	r.needsInputs = s.stored.hasInputs || hasInputs || changesVariables
	return err
}

// OmitInputs avoids a restart whose only purpose would be to record the inputs or ports of a service that version
// 0381f0be has deployed. old is its current configuration, with the same files.
func (r *Release) OmitInputs(old rootnode.RunConfig) error {
	bare := r.Run
	bare.Labels = slices.DeleteFunc(slices.Clone(bare.Labels), isLaterLabel)
	if len(bare.Labels) == 0 {
		bare.Labels = nil
	}
	if old.BorrowedBytes == 0 { // it begins to borrow with its next change
		bare.BorrowedBytes = 0
	}
	old.Aliases, old.Confidential = bare.Aliases, bare.Confidential // both are decided later
	same, err := isSameConfig(bare, old)
	if same && !r.needsInputs {
		r.Run = bare
	}
	return err
}
