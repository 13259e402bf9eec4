package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/compose"
	"github.com/formthefog/formation/cmd/internal/packer"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/internal/image"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

type deployment struct {
	app     *app
	options upOptions
	project *compose.Project
	store   *store.Store
	conn    *client.Client

	present  []projectInstance      // before this run
	packs    map[string]*store.Root // of present, by name; only those that could be read
	images   map[imageSource]*image.Image
	services []*upService
	removed  []serviceChange // orphans
}

type imageSource struct {
	ref   string
	build *compose.Build
}

// upService is a service that form up is shipping.
type upService struct {
	*compose.Service
	old  projectInstance // zero for a new service
	root *store.Root
	want client.ShipRequest
	plan *client.ShipPlan

	started  chan struct{} // closed once its app runs; id and done are final then
	finished chan struct{} // closed once it is ready or has failed; err is final then
	id, done string
	err      error
}

// withoutNotes returns a copy of a that prints only warnings, to w. The notes of a ship mention
// Formfiles and flags that form up does not have.
func (a *app) withoutNotes(w io.Writer) *app {
	quiet := *a
	quiet.p = cli.NewPrinter(io.Discard, w)
	quiet.p.Quiet = true
	return &quiet
}

// prepareServices builds every pack and makes every check. It changes nothing in the swarm.
func (d *deployment) prepareServices(ctx context.Context) error {
	if err := d.matchInstances(ctx); err != nil {
		return err
	}
	d.images = map[imageSource]*image.Image{}
	var findings []compose.Finding
	for _, s := range d.services {
		if s.Replicas == 0 {
			continue
		}
		more, err := d.prepareService(ctx, s)
		if err != nil {
			d.app.p.Raw(s.Finding(compose.Refusal, "image", "cannot be prepared, so nothing was shipped").String())
			return err
		}
		findings = append(findings, more...)
	}
	return d.app.reportFindings(findings)
}

// matchInstances finds the instance of each service. It fails if an unrelated instance has the
// name.
func (d *deployment) matchInstances(ctx context.Context) error {
	au, err := d.conn.LoadAuthor(ctx)
	if err != nil {
		return err
	}
	mine := au.Instances()
	d.present = d.app.findProject(ctx, d.conn, d.store, mine, d.project)
	for _, service := range d.project.Services {
		s := &upService{Service: service, done: "skipped", started: make(chan struct{}), finished: make(chan struct{})}
		for _, spec := range mine {
			at := slices.IndexFunc(d.present, func(i projectInstance) bool { return i.ID == spec.ID })
			switch {
			case spec.Name != s.Instance:
			case at < 0:
				return usererr.Errorf(api.ExitUsage, "your instance %s does not belong to the project %s; nothing was changed", spec.Name, d.project.DockerName).
					Hint("choose another project name: form up -p %s2", d.project.Name)
			case s.id != "":
				return usererr.Errorf(api.ExitUsage, "your instances %s and %s are both called %s; nothing was changed", s.id, spec.ID, spec.Name).
					Hint("delete one of them by its ID with form rm")
			default:
				s.old, s.id = d.present[at], spec.ID
			}
		}
		d.services = append(d.services, s)
	}
	d.packs = map[string]*store.Root{}
	for _, i := range d.present {
		if root, err := d.app.readPackOf(ctx, d.conn, d.store, i.Spec); err == nil {
			d.packs[i.Name] = root
		} else if ctx.Err() == nil {
			d.app.p.Warn("the pack of %s cannot be read, so its volumes are not compared with the file: %v", i.Name, err)
		}
	}
	return ctx.Err()
}

// obtainImage pulls or builds a service's image, once for all services that share it.
func (d *deployment) obtainImage(ctx context.Context, s *upService) (img *image.Image, err error) {
	b, source := s.Build, imageSource{build: s.Build}
	if b == nil {
		source.ref = s.Image
	}
	switch img = d.images[source]; {
	case img != nil:
	case b == nil:
		img, err = d.app.packer(d.store).PullImage(ctx, s.Image, d.options.pullPolicy(s.Pull))
	default:
		pull := image.PullMissing
		if b.Pull {
			pull = image.PullAlways
		}
		d.app.p.Note("building %s", s.Name)
		img, err = d.app.packer(d.store).BuildDockerfile(ctx, packer.DockerBuild{
			Dir: b.Context, File: b.Dockerfile, Inline: b.Inline, Target: b.Target, Args: b.Args, Secrets: b.Secrets,
			Pull: d.options.pullPolicy(pull), NoCache: b.NoCache || d.options.noCache,
		})
	}
	d.images[source] = img
	return img, err
}

func (d *deployment) prepareService(ctx context.Context, s *upService) ([]compose.Finding, error) {
	img, err := d.obtainImage(ctx, s)
	if err != nil {
		return nil, err
	}
	r, err := s.NewRelease(img)
	if err != nil {
		return []compose.Finding{s.Finding(compose.Refusal, "image", err.Error())}, nil
	}
	if len(r.Files) > 0 {
		if img, err = d.app.packer(d.store).AddFiles(ctx, img, r.Files); err != nil {
			return nil, err
		}
	}
	if err := d.compareRelease(s, r, img); err != nil {
		return nil, err
	}
	pack, err := d.app.packer(d.store).PutImage(ctx, s.Instance, img, r.Run)
	if err != nil {
		return nil, err
	}
	if s.root, err = d.store.Pack(ctx, pack); err != nil {
		return nil, err
	}
	if s.want, err = d.makeOverrides(s, r); err != nil {
		return nil, err
	}
	s.want.Pack = pack
	s.plan, err = d.conn.PlanShip(progress.WithObserver(ctx, nil), s.want)
	if e, ok := errors.AsType[*usererr.Error](err); ok && errors.Is(err, client.ErrDiskShrinks) {
		return append(r.Findings, s.Finding(compose.Refusal, "x-formation", e.Text+"; set disk to its present size")), nil
	}
	if err == nil && s.plan.ReplacesDisk && s.old.Env[keepDiskVariable] != "" {
		r.Findings = append(r.Findings, s.Finding(compose.Warning, "volumes",
			"new copies replace the files that the service wrote outside volumes; to get them back within seven days: form manage disk restore "+s.Instance))
	}
	return r.Findings, err
}

// compareRelease adapts a release to the instance that it updates.
func (d *deployment) compareRelease(s *upService, r *compose.Release, img *image.Image) error {
	r.CompareVolumes(d.packs)
	if s.old.hasVolumes() {
		r.KeepVolumeDisk()
	}
	if !s.Public && len(policy.PublicPorts(&s.old.Spec)) > 0 {
		r.Findings = append(r.Findings, s.Finding(compose.Warning, "ports",
			fmt.Sprintf("the service is no longer public; repeat --public %s, or set x-formation: {public: true}", s.Name)))
	}
	if old := d.packs[s.Instance]; old != nil && store.SameFiles(old.Layers, img.Layers) && !d.options.recreates(s.Name) {
		return r.KeepAliases(old.Run)
	}
	return nil
}

// makeOverrides collects the settings of an instance that are not in its pack.
func (d *deployment) makeOverrides(s *upService, r *compose.Release) (w client.ShipRequest, err error) {
	w = client.ShipRequest{Name: s.Instance, Instance: s.old.ID, New: s.old.ID == ""}
	w.Replicas = s.Replicas
	w.Env = client.Edits{Set: map[string]string{projectVariable: d.project.DockerName, client.ServiceVariable: s.Name}, Drop: []string{keepDiskVariable}}
	if r.WritesCopies {
		w.Env.Set[keepDiskVariable] = "1"
	}
	if err := w.Check(); err != nil {
		return w, err
	}
	if w.Secrets, err = client.BundleVariables(r.Variables); err != nil {
		return w, err
	}
	for _, name := range slices.Sorted(maps.Keys(s.Secrets)) {
		w.Secrets = append(w.Secrets, client.Secret{Name: name, Value: s.Secrets[name]})
	}
	if n := client.CountSecrets(w.Secrets); n > crdt.MaxSecrets {
		return w, usererr.Errorf(api.ExitUsage, "the variables and files of %s need %d secrets; an instance has at most %d", s.Name, n, crdt.MaxSecrets).
			Hint("move large values that are not secret into configs")
	}
	if old := d.packs[s.Instance]; old != nil {
		for _, m := range old.Run.Mounts {
			if _, stays := s.Secrets[m.Source]; m.Kind == storerun.MountSecret && !stays {
				w.Secrets = append(w.Secrets, client.Secret{Name: m.Source, Remove: true})
			}
		}
	}
	return w, nil
}
