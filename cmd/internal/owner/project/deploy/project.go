// Package deploy runs a compose project on a swarm, and takes it down again. It is the part of the
// client that handles several instances at once, and gives the same guarantees.
//
// PlanUp and PlanDown change nothing in the swarm, so a front end can show their plans first.
// Applying a plan is not atomic: services that were shipped keep running if another one fails.
package deploy

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/build/credential"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	storerun "github.com/formthefog/formation/store/run"
)

// The kinds of the events that this package emits itself.
const (
	KindFinding  progress.Kind = "finding"  // a remark on a line of a compose file
	KindService  progress.Kind = "service"  // what happens to a service
	KindCrash    progress.Kind = "crash"    // a service became ready only after a restart
	KindConflict progress.Kind = "conflict" // both the owner and a service have changed a file
	KindOrphan   progress.Kind = "orphan"   // an instance's service is no longer in the file
)

// Action is what happens to a service's instance. The values appear in --json.
type Action string

// The actions.
const (
	Skipped   Action = "skipped" // it has no replicas and no instance, or a dependency has failed
	Created   Action = "created"
	Updated   Action = "updated"
	Started   Action = "started" // it was stopped
	Restarted Action = "restarted"
	Unchanged Action = "unchanged"
	Stopped   Action = "stopped"
	Deleted   Action = "deleted"
)

// Change is what a plan will do to a service, or what it has done.
type Change struct {
	Service string     `json:"service"`
	ID      string     `json:"id"` // "" if the service has no instance
	Name    string     `json:"name"`
	Done    Action     `json:"done"`
	Error   string     `json:"error,omitempty"`
	Code    codes.Code `json:"code,omitempty"` // of Error
	// Confidential and Simulated are as in api.Instance.
	Confidential bool `json:"confidential,omitempty"`
	Simulated    bool `json:"simulated,omitempty"`
}

func (c Change) String() string {
	if c.Simulated {
		return c.Name + ": " + string(c.Done) + ", UNPROTECTED"
	}
	return c.Name + ": " + string(c.Done)
}

// Load reads a project. The caller sets o.Stdin and o.Environ. Mistakes that have a line in a file
// are among the project's findings; see ReportFindings.
func Load(ctx context.Context, o compose.Options) (*compose.Project, error) {
	p, err := loadProject(ctx, o, compose.Load)
	if err == nil && !p.IsRefused() {
		err = checkServices(ctx, p)
	}
	return p, err
}

func loadProject(ctx context.Context, o compose.Options, load func(context.Context, compose.Options) (*compose.Project, error)) (*compose.Project, error) {
	o.Arch = cmp.Or(o.Arch, packer.DefaultArch)
	o.IsCredential, o.Excluder = credential.IsName, readMountIgnore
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
	return packer.LoadExcluder(dir)
}

// ReportFindings emits findings, and fails if one is a refusal.
func ReportFindings(ctx context.Context, list []compose.Finding) (err error) {
	for _, f := range list {
		emitFinding(ctx, f)
		if f.Level == compose.Refusal {
			err = usererr.Errorf(api.ExitUsage, "the project has errors; nothing was changed").
				Hint("correct the lines above, in place or in a compose.override.yaml")
		}
	}
	return err
}

func emitFinding(ctx context.Context, f compose.Finding) {
	e := progress.Event{Type: progress.TypeDiagnostic, Kind: KindFinding, Text: f.String(), Advice: advice.FromSentence(f.String())}
	if f.Level == compose.Note {
		e.Type = progress.TypeNote
	}
	progress.Emit(ctx, e)
}

type projectInstance struct {
	appspec.Spec
	service string
	// Each of its services has these in its new instance.
	passedPassword, passedBackups bool
	hadVolumes                    bool          // in an earlier release
	written                       codes.Written // on the disks of all its replicas; see readWritten
}

func (i projectInstance) hasVolumes() bool {
	return i.Labels[nodelabel.Volumes] == nodelabel.VolumesKept
}

func (i projectInstance) hasData() bool {
	return i.hasVolumes() || i.written == codes.WrittenData || i.Env[keepDiskVariable] != ""
}

// hasFiles also counts start-up files, such as a generated key.
func (i projectInstance) hasFiles() bool { return i.hasData() || i.written.IsSomething() }

// findProject selects a project's instances from the owner's, sorted by name. A clone or a task has
// the variables of its original, but a different name.
func findProject(ctx context.Context, c *client.Client, s *store.Store, mine []appspec.Spec, p *compose.Project) (out []projectInstance, _ error) {
	project := p.Name
	for _, spec := range mine {
		rest, ok := strings.CutPrefix(spec.Name, project+"-")
		switch marked, service := spec.Env[appinfo.ProjectVariable], spec.Env[appinfo.ServiceVariable]; {
		case !ok:
		case marked == p.DockerName && storerun.ServiceInstance(project, service) == spec.Name:
			out = append(out, projectInstance{Spec: spec, service: service})
		case marked == "" && (spec.Labels[nodelabel.Volumes] == nodelabel.VolumesKept || spec.HasCopies()):
			// An instance from form restore has the pack, but not the variables.
			switch root, err := readPackOf(ctx, c, s, spec); {
			case err != nil && p.Declares(spec.Name):
				return nil, usererr.Errorf(api.ExitUnreachable, "the pack of %s tells whether it belongs to the project, and cannot be read; nothing was changed: %v",
					spec.Name, err).
					Hint("start the node that runs it, and run the command again: {form status %s}", spec.Name)
			case err != nil:
				progress.Warn(ctx, KindService, "skipping %s, because its pack cannot be read: %v", spec.Name, err)
			case root.Run.Project == project && root.Name == spec.Name:
				out = append(out, projectInstance{Spec: spec, service: rest})
			}
		}
	}
	slices.SortFunc(out, func(x, y projectInstance) int { return strings.Compare(x.Name, y.Name) })
	return out, nil
}

// compareOtherProjects returns the findings about a project without instances that may only have lost its name.
func (d *Plan) compareOtherProjects(ctx context.Context, mine []appspec.Spec, p *compose.Project) (all []compose.Finding) {
	wasDeployed := slices.ContainsFunc(d.deleted, func(r crdt.Record) bool { return r.Spec.Env[appinfo.ProjectVariable] == p.DockerName })
	if len(d.present) > 0 || wasDeployed || !p.IsNamedByDefault() {
		return nil
	}
	others := map[string][]appspec.Spec{}
	for _, spec := range mine {
		project, i := spec.Env[appinfo.ProjectVariable], projectInstance{Spec: spec, service: spec.Env[appinfo.ServiceVariable]}
		isDeclared := func(s names.Service) bool { return p.Declares(storerun.ServiceInstance(p.Name, s.Name)) }
		if project != "" && project != p.DockerName && slices.ContainsFunc(i.listServices(), isDeclared) {
			others[project] = append(others[project], spec)
		}
	}
	for _, project := range slices.Sorted(maps.Keys(others)) {
		found, err := d.compareProject(ctx, p, project, others[project])
		all = append(all, found...)
		if err != nil {
			progress.Warn(ctx, KindService, "the project %s is new, and cannot be compared with your project %s: %v\nhint: to update that one, add -p %[2]s",
				p.DockerName, project, err)
		}
	}
	return all
}

func (d *Plan) compareProject(ctx context.Context, p *compose.Project, other string, specs []appspec.Spec) (_ []compose.Finding, err error) {
	packs := map[string]*rootnode.Root{}
	var domains []string
	for _, spec := range specs {
		if packs[spec.Name], err = readPackOf(ctx, d.client, d.packer.Store, spec); err != nil {
			return nil, err
		}
		domains = append(domains, spec.Domains...)
	}
	return p.CompareWith(other, packs, domain.Rules(domains))
}

func readPackOf(ctx context.Context, c *client.Client, s *store.Store, spec appspec.Spec) (*rootnode.Root, error) {
	root, err := c.ReadPackRoot(ctx, s, spec.Pack)
	if err == nil && root == nil {
		err = errors.New("it is a base")
	}
	if err != nil {
		return nil, err
	}
	root = new(*root)
	root.Run = withPortsOf(&spec, root.Run)
	return root, nil
}

// withPortsOf makes the ports private that are so in spec. A split may have left out the pack that closed them.
func withPortsOf(spec *appspec.Spec, run rootnode.RunConfig) rootnode.RunConfig {
	run.Expose, run.Services = slices.Clone(run.Expose), slices.Clone(run.Services)
	for i, p := range run.Expose {
		run.Expose[i].Public = p.Public && reach.IsMarked(spec, p.Proto, p.Port)
	}
	for i, s := range run.Services {
		run.Services[i].Run = withPortsOf(spec, s.Run)
	}
	return run
}

// listRewritten returns the IDs of the instances that the plan ships or deletes, so that a domain can move
// from one service to another.
func (d *Plan) listRewritten() (ids []string) {
	for _, s := range d.services {
		if s.old.ID != "" && s.Replicas > 0 {
			ids = append(ids, s.old.ID)
		}
		for _, i := range s.former {
			ids = append(ids, i.ID)
		}
	}
	for _, i := range d.present {
		if d.request.RemoveOrphans && !i.isDeclared(d.request.Project) && !i.hasFiles() {
			ids = append(ids, i.ID)
		}
	}
	return ids
}
