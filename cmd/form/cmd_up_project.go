package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/compose"
	"github.com/formthefog/formation/cmd/internal/packer"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// These variables of a spec mark an instance as a service. Every node has the spec, so form down
// works even while the nodes that have the pack are down.
const (
	projectVariable = "FORM_PROJECT"
	// keepDiskVariable is set if the disk has writable copies of the user's files.
	keepDiskVariable = "FORM_KEEP_DISK"
)

func addProjectFlags(f *pflag.FlagSet, o *compose.Options) {
	f.StringArrayVarP(&o.Files, "file", "f", nil, "compose file, or - for standard input; later ones override (repeatable)")
	f.StringVarP(&o.Name, "project-name", "p", "", "name of the project (default: the file's, else its folder's)")
	f.StringArrayVar(&o.Profiles, "profile", nil, "profile to enable (repeatable)")
	f.StringArrayVar(&o.EnvFiles, "env-file", nil, "values for the file's ${VARIABLES}, in place of .env (repeatable)")
}

func (a *app) loadProject(ctx context.Context, o compose.Options, load func(context.Context, compose.Options) (*compose.Project, error)) (*compose.Project, error) {
	o.Stdin, o.Environ, o.Arch = a.stdin, os.Environ(), runtime.GOARCH
	o.IsCredential, o.Excluder = packer.IsCredentialFile, readMountIgnore
	p, err := load(ctx, o)
	switch {
	case err == nil || ctx.Err() != nil:
		return p, err
	case errors.Is(err, compose.ErrNoFile):
		return nil, usererr.Errorf(api.ExitNotFound, "%w", err).Hint("change to the project's folder, or name its file with -f")
	case errors.Is(err, fs.ErrNotExist):
		return nil, usererr.Errorf(api.ExitNotFound, "%w", err).Hint("check the paths of -f, --env-file and COMPOSE_FILE")
	}
	return nil, usererr.Errorf(api.ExitUsage, "%w", err)
}

// readMountIgnore reads the .formignore of a mounted folder. A .dockerignore does not apply
// to mounts.
func readMountIgnore(dir string) (func(string, bool) bool, error) {
	if _, err := os.Stat(filepath.Join(dir, ".formignore")); errors.Is(err, fs.ErrNotExist) {
		return func(string, bool) bool { return false }, nil
	}
	if runtime.GOOS != "linux" {
		return nil, errors.New("form reads its .formignore only on Linux")
	}
	return packer.LoadExcluder(dir)
}

// reportFindings prints findings, and fails if one is a refusal.
func (a *app) reportFindings(list []compose.Finding) (err error) {
	for _, f := range list {
		if f.Level != compose.Note || !a.p.Quiet {
			a.p.Raw(f.String())
		}
		if f.Level == compose.Refusal {
			err = usererr.Errorf(api.ExitUsage, "the project has errors; nothing was changed").
				Hint("correct the lines above, in place or in a compose.override.yaml")
		}
	}
	return err
}

type projectInstance struct {
	crdt.Spec
	service string
}

func (i projectInstance) hasVolumes() bool { return i.Labels[plan.VolumesLabel] == plan.VolumesKept }
func (i projectInstance) hasData() bool    { return i.hasVolumes() || i.Env[keepDiskVariable] != "" }

// findProject selects a project's instances from the owner's, sorted by name. A clone or a task has
// the variables of its original, but a different name.
func (a *app) findProject(ctx context.Context, c *client.Client, s *store.Store, mine []crdt.Spec, p *compose.Project) (out []projectInstance) {
	project := p.Name
	for _, spec := range mine {
		rest, ok := strings.CutPrefix(spec.Name, project+"-")
		switch marked, service := spec.Env[projectVariable], spec.Env[client.ServiceVariable]; {
		case !ok:
		case marked == p.DockerName && storerun.ServiceInstance(project, service) == spec.Name:
			out = append(out, projectInstance{spec, service})
		case marked == "" && spec.Labels[plan.VolumesLabel] == plan.VolumesKept:
			// An instance from form restore has the pack, but not the variables.
			if root, err := a.readPackOf(ctx, c, s, spec); err != nil {
				a.p.Warn("skipping %s, because its pack cannot be read: %v", spec.Name, err)
			} else if root.Run.Project == project && root.Name == spec.Name {
				out = append(out, projectInstance{spec, rest})
			}
		}
	}
	slices.SortFunc(out, func(x, y projectInstance) int { return strings.Compare(x.Name, y.Name) })
	return out
}

func (a *app) readPackOf(ctx context.Context, c *client.Client, s *store.Store, spec crdt.Spec) (*store.Root, error) {
	root, err := c.ReadPackRoot(ctx, s, spec.Pack)
	if err == nil && root == nil {
		err = errors.New("it is a base")
	}
	return root, err
}
