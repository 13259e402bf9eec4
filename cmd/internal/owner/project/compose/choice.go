package compose

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/consts"
	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/types"
	imageref "github.com/distribution/reference"
	"github.com/google/go-containerregistry/pkg/name"

	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
)

// An env file can choose a project's name and files, and so can the name of its folder. A clone has neither.

func (t *translator) isFromEnvFile(variable string) bool {
	value := t.out.loaded.details.Environment[variable] // the loader has not added the project's name there
	return value != "" && !slices.Contains(t.options.Environ, variable+"="+value)
}

func (t *translator) namesFiles() bool {
	return len(t.options.Files) > 0 || t.details.Environment[consts.ComposeFilePath] != ""
}

func (t *translator) listFiles() []string {
	return lists.Map(t.details.ConfigFiles, func(f types.ConfigFile) string { return t.nameFile(f.Filename) })
}

// recordChoice notes what an env file has chosen. The same choice by flags leaves the pack as it is.
func (t *translator) recordChoice(s *Service) {
	old := s.stored.inputs
	s.inputs.NamedByEnvFile = old.NamedByEnvFile || t.options.Name == "" && t.isFromEnvFile(consts.ComposeProjectName)
	if files := t.listFiles(); slices.Equal(files, old.Files) || len(t.options.Files) == 0 && t.isFromEnvFile(consts.ComposeFilePath) {
		s.inputs.Files = files
	}
}

// checkChosenFiles refuses to read the default files in place of those of a lost COMPOSE_FILE.
func (t *translator) checkChosenFiles() {
	instances := sortedKeys(t.stored)
	if declared := slices.DeleteFunc(slices.Clone(instances), func(i string) bool { return t.findRaw(i) == nil }); len(declared) > 0 {
		instances = declared // a stopped orphan keeps its record for ever
	}
	for _, instance := range instances {
		if old := t.stored[instance].inputs.Files; len(old) > 0 && !t.namesFiles() && !slices.Equal(old, t.listFiles()) {
			t.addFinding(Refusal, key{"services"}, "COMPOSE_FILE has chosen the files of this project, and is not set here; use -f %s, or change them with -f %s",
				strings.Join(old, " -f "), strings.Join(t.listFiles(), " -f "))
		}
	}
}

// IsNamedByDefault reports whether neither a flag nor a variable has named the project.
func (p *Project) IsNamedByDefault() bool {
	return p.loaded.options.Name == "" && p.loaded.details.Environment[consts.ComposeProjectName] == ""
}

// IsNamedByFlag reports whether this command has named the project, as with -p.
func (p *Project) IsNamedByFlag() bool { return p.loaded.options.Name != "" }

// IsNamedByFolder reports whether the project has no name of its own.
func (p *Project) IsNamedByFolder() bool {
	t := p.loaded
	isNamedByFile := slices.ContainsFunc(t.details.ConfigFiles, func(f types.ConfigFile) bool { return findProjectName(t.sources.parsed[f.Filename]) != "" })
	return !isNamedByFile && p.DockerName == loader.NormalizeProjectName(filepath.Base(p.Folder))
}

// MainFile returns the absolute path of the first compose file. For the standard input, no such file exists.
func (p *Project) MainFile() string {
	name := p.loaded.details.ConfigFiles[0].Filename
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(p.Folder, name)
}

// describeServices returns what the services run, in words that outlast an update: the repositories of their images,
// and the names of those that are built.
func describeServices(all types.Services) (words []string) {
	for name, s := range all {
		if s.Build != nil {
			words = append(words, "build "+name)
		} else if named, err := imageref.ParseNormalizedNamed(s.Image); err == nil { // a variable may be missing
			words = append(words, named.Name())
		}
	}
	slices.Sort(words)
	return slices.Compact(words)
}

// CompareWith returns a finding if a new project seems to be the project other, which has these packs and domains.
// A likeness alone gives only a warning, because a copy of a folder is a way to make a second project.
func (p *Project) CompareWith(other string, packs map[string]*rootnode.Root, domains []domain.Rule) ([]Finding, error) {
	label, err := ProjectLabel(other)
	if err != nil {
		return nil, err
	}
	stored, err := Deployed{Packs: packs}.listStored(label)
	if err != nil {
		return nil, err
	}
	t := p.loaded
	report := func(level Level, why string) ([]Finding, error) {
		return []Finding{t.sources.newFinding(level, key{"services"},
			"the project %s is new and starts without data, and your project %s %s; to update that one, add -p %[2]s, and for a second one, add -p %[1]s",
			p.DockerName, other, why)}, nil
	}
	isNamedByFolder := p.IsNamedByFolder()
	alike, lostName := 0, false
	for _, s := range p.Services {
		old, ok := stored[label+strings.TrimPrefix(s.Instance, p.Name)]
		for _, r := range s.Domains {
			if ok && isNamedByFolder && domain.Index(domains, r.Address()) >= 0 {
				return report(Refusal, "has its domain "+r.Address())
			}
		}
		if ok && (s.Build != nil && findRepository(old.run.Image) == "" || findRepository(old.run.Image) == findRepository(s.Image)) {
			alike, lostName = alike+1, lostName || old.inputs.NamedByEnvFile
		}
	}
	switch {
	case 2*alike <= len(p.Services):
	case lostName:
		return report(Refusal, "has such services, and got its name from a COMPOSE_PROJECT_NAME that is not set here")
	case isNamedByFolder:
		return report(Warning, "has such services")
	}
	return nil, nil
}

// findRepository returns "" for an image that a Dockerfile has built.
func findRepository(image string) string {
	ref, err := name.ParseReference(image)
	if err != nil {
		return ""
	}
	return ref.Context().Name()
}
