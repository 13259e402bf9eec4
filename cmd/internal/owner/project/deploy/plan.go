package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/tasks"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/grant"
	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// UpRequest says how to run a project.
type UpRequest struct {
	Project       *compose.Project // from Load
	SecretFiles   []string         // besides the project's; see packer.Packer.WithSecretFiles
	Pull          image.PullMode   // "" means the pull_policy of each service
	NoCache       bool
	Platform      string        // as in packer.Site
	Recreate      bool          // restart the services even if they are unchanged
	Only          []string      // if set, Recreate applies only to these services
	NoWait        bool          // wait for a service only as far as depends_on requires
	RemoveOrphans bool          // take down the services that are no longer in the file
	NoRollback    bool          // keep an update that does not become ready
	ReadyWithin   time.Duration // as in ship.Request
	// KeepDisk, DropCommits and SeparateData are as in ship.Request, for all services.
	KeepDisk, DropCommits, SeparateData bool
	// Replicate is for all services, except those that store nothing.
	Replicate run.Replication
	On        client.Hosts // of all services; nil keeps those of existing ones
	// Confidential is run.Settings.Confidential for all services; "" keeps that of the project.
	Confidential string
	Grant        grant.Options
	// SitePasswords are results of ship.SitePasswordSecret, by service. Other services keep theirs.
	SitePasswords map[string]edit.Secret
	// Builders replaces the client as the source of nodes that build. It may be nil.
	Builders packer.Nodes
}

func (r UpRequest) recreates(s *service) bool {
	return r.Recreate && (len(r.Only) == 0 || slices.ContainsFunc(s.listMembers(), func(m *compose.Service) bool { return slices.Contains(r.Only, m.Name) }))
}

// Plan is a project whose packs are built and checked. It can be applied once.
type Plan struct {
	// Changes has an entry for each service, and for each orphan that will be taken down. Apply also
	// restarts a failed job, and a service whose depends_on asks for that.
	Changes  []Change
	Findings []compose.Finding // about the images and the present instances

	client   *client.Client
	request  UpRequest
	packer   *packer.Packer            // only during PlanUp, while the store is open
	present  []projectInstance         // before this run
	packs    map[string]*rootnode.Root // of present, by name; only those that could be read
	serving  map[string]servingRelease // as packs
	checkout *checkout.Checkout
	images   map[imageSource]*image.Image
	services []*service
	orphans  []projectInstance
	applied  atomic.Bool
	isShown  bool // see ApplyShown

	author    *crdt.Author             // from which present was read; it signs nothing
	deleted   []crdt.Record            // of the owner's instances, newest first
	past      map[string][]crdt.Record // see readPast
	renamed   []string                 // the former names of the services that this plan renames
	origin    ship.ProjectOrigin
	newNames  map[string]string // the new service of each instance that this plan renames, by ID
	dissolved []projectInstance // shared VMs whose services all move out
}

// WarnOrphans warns about the instances that stay although their service has left the file. Apply does so too.
func (d *Plan) WarnOrphans(ctx context.Context) {
	if !d.request.RemoveOrphans {
		for _, i := range d.orphans {
			warnOrphan(ctx, i)
		}
	}
}

// PlanUp builds every pack and makes every check. It changes no instance.
func PlanUp(ctx context.Context, c *client.Client, r UpRequest) (*Plan, error) {
	d, err := makePlan(ctx, c, r)
	if err != nil {
		return nil, err
	}
	return d, nil
}

// Preview is PlanUp for a dry run. It returns the project as Apply would run it, with all findings. With an error,
// it returns as much as the plan had found.
func Preview(ctx context.Context, c *client.Client, r UpRequest) (*compose.Project, error) {
	d, err := makePlan(ctx, c, r)
	if err == nil {
		d.WarnOrphans(ctx)
	}
	p := *d.request.Project
	p.Findings = lists.OrEmpty(lists.Unique(slices.Concat(p.Findings, d.Findings)))
	return &p, err
}

// makePlan returns the plan also with an error.
func makePlan(ctx context.Context, c *client.Client, r UpRequest) (*Plan, error) {
	newNames := map[string]string{}
	for {
		d := &Plan{client: c, request: r, newNames: newNames}
		if err := d.fillPlan(ctx); !errors.Is(err, errRenamed) {
			return d, err
		}
	}
}

func (d *Plan) fillPlan(ctx context.Context) error {
	c, r := d.client, d.request
	if r.Project.IsRefused() && !r.Project.IsIncomplete {
		return ReportFindings(ctx, r.Project.Findings)
	}
	d.images = map[imageSource]*image.Image{}
	err := c.WithStore(ctx, func(s *store.Store) error {
		d.packer = tasks.NewPacker(c, s).WithSecretFiles(slices.Concat(r.SecretFiles, r.Project.SecretFiles)...)
		if r.Builders != nil {
			d.packer.Nodes = r.Builders
		}
		return d.prepareServices(ctx)
	})
	if err != nil {
		return err
	}
	for _, s := range d.services {
		d.Changes = append(d.Changes, s.splitChange(s.describe(d.predictAction(s)))...)
	}
	sortChanges(d.Changes)
	if err := d.planTransfers(ctx); err != nil {
		return err
	}
	if r.RemoveOrphans {
		d.Changes = append(d.Changes, planTakeDown(c, d.orphans, false).Changes...)
	}
	return d.checkRights(ctx)
}

func (d *Plan) predictAction(s *service) Action {
	switch {
	case s.Replicas == 0 && s.id == "":
		return Skipped
	case s.Replicas == 0:
		return Stopped
	case s.id == "":
		return Created
	case s.old.Phase == appspec.PhaseStopped:
		return Started
	case s.plan.ChangesSpec():
		return Updated
	case d.request.recreates(s):
		return Restarted
	}
	return Unchanged
}

// CheckSitePasswords refuses a password that no instance would get, because its site would be open. PlanUp calls it too.
func (r UpRequest) CheckSitePasswords() error {
	instances := r.Project.ListInstances()
	for _, name := range slices.Sorted(maps.Keys(r.SitePasswords)) {
		at := slices.IndexFunc(instances, func(s *compose.Service) bool {
			members := (&service{Service: s}).listMembers()
			return s.Replicas > 0 && slices.ContainsFunc(members, func(m *compose.Service) bool { return m.Name == name })
		})
		if at < 0 {
			return usererr.Errorf(api.ExitUsage, "--site-password: this command starts no service %q", name).
				Hint("name one of these: %s", lists.Join(r.Project.Services, ", ", func(s *compose.Service) string { return s.Name }))
		} else if own := instances[at].Name; own != name {
			return usererr.Errorf(api.ExitUsage, "--site-password: %s runs in the VM of %s, whose services have one password", name, own).
				Hint("use --site-password %s=FILE", own)
		}
	}
	return nil
}

func (d *Plan) prepareServices(ctx context.Context) error {
	if err := d.matchInstances(ctx); err != nil {
		return err
	}
	if err := d.request.CheckSitePasswords(); err != nil {
		return err
	}
	at, done, err := d.packer.At(ctx, d.chooseSite())
	if err != nil {
		return err
	}
	defer done()
	d.packer = at
	reported := len(d.Findings)
	for _, s := range d.services {
		if s.Replicas == 0 {
			continue
		}
		more, err := d.prepareService(ctx, s)
		if errors.Is(err, edit.ErrNameTaken) {
			return nameTakenError(s, err)
		} else if errors.Is(err, client.ErrOutdated) || errors.Is(err, errRenamed) || isOvertaken(err) {
			return err
		} else if err != nil {
			progress.Note(ctx, KindService, "service %s cannot be shipped, so nothing was changed", s.Name)
			return err
		}
		d.Findings = append(d.Findings, more...)
	}
	return ReportFindings(ctx, d.Findings[reported:])
}

// chooseSite returns where the project is built. Without --on, the hosts of one of its instances count.
func (d *Plan) chooseSite() packer.Site {
	r := d.request
	site := packer.Site{Hosts: r.On, Platform: r.Platform, Ships: true, Confidential: r.Confidential != "" || r.Project.Confidential != "" || d.findModel() != nil}
	if len(d.present) > 0 {
		site.Instance = d.present[0].Name
	}
	return site
}

type imageSource struct {
	ref   string
	build *compose.Build
}

func imageSourceOf(s *compose.Service) imageSource {
	if s.Build != nil {
		return imageSource{build: s.Build}
	}
	return imageSource{ref: s.Image}
}

// service is the state of one service of a Plan.
type service struct {
	*compose.Service
	old     projectInstance   // zero for a new service
	former  []projectInstance // of the services that join its VM
	origins []origin          // whose additions move to it
	want    ship.Request
	plan    *ship.Plan // nil without replicas

	release    *compose.Release
	isReopened bool // release lacks a public port of an origin

	started  chan struct{} // closed once its app runs; id and done are final then
	finished chan struct{} // closed once it is ready or has failed; err is final then
	id       string
	done     Action
	err      error
}

// matchInstances finds the instance of each service. It fails if an unrelated instance has the
// name.
func (d *Plan) matchInstances(ctx context.Context) error {
	au, err := d.client.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	d.author = au
	if d.deleted, err = edit.DeletedRecords(ctx, d.client); err != nil {
		return err
	}
	mine := d.applyNewNames(au.Instances())
	if d.present, err = findProject(ctx, d.client, d.packer.Store, mine, d.request.Project); err != nil {
		return err
	}
	if d.origin, err = refuseNamesake(ctx, d.client, d.request.Project, d.present,
		"update that project from here, with its data, secrets and domains"); err != nil {
		return err
	}
	if err := readWritten(ctx, d.client, d.present); err != nil {
		return err
	}
	if err := d.readPast(ctx); err != nil {
		return err
	}
	if err := d.inheritData(ctx, au); err != nil {
		return err
	}
	for _, declared := range d.request.Project.ListInstances() {
		s := &service{Service: declared, done: Skipped, started: make(chan struct{}), finished: make(chan struct{})}
		for _, spec := range mine {
			at := slices.IndexFunc(d.present, func(i projectInstance) bool { return i.ID == spec.ID })
			switch {
			case spec.Name != s.Instance:
			case at < 0:
				return d.foreignInstanceError(spec.Name)
			case s.id != "":
				return usererr.Errorf(api.ExitUsage, "your instances %s and %s are both called %s; nothing was changed", s.id, spec.ID, spec.Name).
					Hint("delete one of them by its ID with {form rm}")
			default:
				s.old, s.id = d.present[at], spec.ID
			}
		}
		if err := d.matchFormerInstances(s, mine); err != nil {
			return err
		}
		d.services = append(d.services, s)
	}
	return ctx.Err()
}

// obtainImage pulls or builds a service's image, once for all services that share it.
func (d *Plan) obtainImage(ctx context.Context, s *service) (img *image.Image, err error) {
	b, source := s.Build, imageSourceOf(s.Service)
	switch img = d.images[source]; {
	case img != nil:
	case b == nil:
		img, err = d.packer.PullImage(ctx, s.Image, cmp.Or(d.request.Pull, s.Pull))
	default:
		pull := image.PullMissing
		if b.Pull {
			pull = image.PullAlways
		}
		progress.Note(ctx, KindService, "building %s", s.Name)
		img, err = d.packer.BuildDockerfile(ctx, packer.DockerBuild{
			Dir: b.Context, File: b.Dockerfile, Inline: b.Inline, Target: b.Target, Args: b.Args, Secrets: b.Secrets,
			Pull: cmp.Or(d.request.Pull, pull), NoCache: b.NoCache || d.request.NoCache,
		})
	}
	d.images[source] = img
	return img, err
}

// makeRelease returns a service's release, and its image with the release's files. It returns no
// release with a refusal.
func (d *Plan) makeRelease(ctx context.Context, s *service) (*compose.Release, *image.Image, []compose.Finding, error) {
	img, err := d.obtainImage(ctx, s)
	if err != nil {
		return nil, nil, nil, err
	}
	r, err := s.NewRelease(img)
	if err != nil {
		return nil, nil, []compose.Finding{s.Refuse(err)}, nil
	}
	present := d.listServingPacks()
	if err := r.KeepUnmountedData(img, present); err != nil {
		return nil, nil, nil, err
	}
	r.CompareMounts(img, present, func(name string) ([]string, error) { return d.packer.ListBaseVolumes(ctx, name) })
	if len(r.Files) > 0 {
		if img, err = d.addFiles(ctx, img, r); err != nil {
			return nil, nil, nil, err
		}
	}
	return r, img, nil, nil
}

func (d *Plan) prepareService(ctx context.Context, s *service) ([]compose.Finding, error) {
	if err := d.renewRuns(ctx, s); err != nil {
		return nil, err
	}
	makeRelease := d.makeRelease
	if s.SharedVM() != nil {
		makeRelease = d.combineMembers
	}
	r, img, refusals, err := makeRelease(ctx, s)
	if err != nil {
		emitFinding(ctx, s.Finding(compose.Refusal, "image", "cannot be prepared"))
	}
	if r == nil {
		return refusals, err
	}
	if err := d.refuseLeavingFiles(s); err != nil {
		return nil, err
	}
	keepDisk, err := d.planCarryOver(ctx, s, r, img)
	if err != nil {
		return nil, err
	}
	if err := d.compareRelease(s, r, img); err != nil {
		return nil, err
	}
	if r.Run.Confidential, err = d.chooseConfidential(s); err != nil {
		return nil, err
	}
	pack, err := d.packer.PutImage(ctx, s.Instance, img, r.Run)
	if err != nil {
		return nil, err
	}
	if pack, err = ship.KeepCommits(ctx, d.client, d.packer.Store, s.old.Spec, d.packs[s.Instance], pack, d.request.DropCommits); err != nil {
		return nil, err
	}
	if s.want, err = d.makeShipRequest(s, r); err != nil {
		return nil, err
	}
	s.want.Needs = d.listNeeds(s, pack.String())
	s.want.Pack, s.want.KeepDisk = pack, keepDisk || d.request.KeepDisk
	if keepDisk {
		s.want.Env.Set[keepDiskVariable] = carriesOver
	}
	renamed := d.renamed
	s.release, s.origins, s.isReopened = r, nil, false
	if err := d.traceOrigins(ctx, s, r); err != nil {
		return nil, err
	} else if s.isReopened {
		d.renamed = renamed
		return d.prepareService(ctx, s)
	}
	d.closeInternal(s, r)
	// The notes of a ship mention Formfiles and flags that a compose project does not have.
	s.plan, err = ship.NewPlan(progress.WithObserver(ctx, func(e progress.Event) {
		if slices.Contains([]progress.Kind{
			client.KindCommit, ship.KindJobs, client.KindCopies, client.KindQuota, client.KindHosts,
			client.KindConfidential, ship.KindInherited, ship.KindFence, ship.KindHiddenProgram, owndomain.Kind,
		},
			e.Kind) {
			progress.Emit(ctx, e)
		}
	}), d.client, s.want)
	if e, ok := errors.AsType[*usererr.Error](err); ok && errors.Is(err, ship.ErrDiskShrinks) {
		return append(r.Findings, s.Finding(compose.Refusal, "x-formation", e.Text+"; set disk to its present size")), nil
	}
	if err == nil && s.plan.ReplacesDisk && s.old.Env[keepDiskVariable] == writesCopies {
		r.Findings = append(r.Findings, s.Finding(compose.Warning, "volumes",
			"the files that the service wrote to its former mounts are set aside; to get them back within seven days: form disk restore "+s.Instance))
	}
	return r.Findings, err
}

// compareRelease adapts a release to the instance that it updates.
func (d *Plan) compareRelease(s *service, r *compose.Release, img *image.Image) error {
	r.CompareVolumes(d.listServingPacks())
	if s.old.hasVolumes() {
		r.KeepVolumeDisk()
	}
	if s.old.Replicas > s.Replicas {
		r.Findings = append(r.Findings, s.Finding(compose.Warning, "scale",
			fmt.Sprintf("the service goes from %d replicas to the file's %d; to keep them, set scale: %[1]d", s.old.Replicas, s.Replicas)))
	}
	if len(reach.MarkedPorts(&s.old.Spec)) > 0 && !slices.ContainsFunc(r.Run.Expose, func(p rootnode.Port) bool { return p.Public }) {
		if d.serving[s.old.Name].root == nil && s.MayStayPublic() {
			return unknownPortsError(s.old.Name, s.Name)
		}
		r.Findings = append(r.Findings, s.Finding(compose.Warning, "ports",
			fmt.Sprintf("the service is no longer public; to open it again, use --public %s, or set x-formation: {public: true}", s.Name)))
	}
	if old := d.packs[s.Instance]; old != nil && store.SameFiles(old.Layers, img.Layers) && !d.request.recreates(s) {
		if err := r.OmitInputs(old.Run); err != nil {
			return err
		}
		return r.KeepAliases(old.Run)
	}
	return nil
}

// makeShipRequest collects the settings of an instance that are not in its pack.
func (d *Plan) makeShipRequest(s *service, r *compose.Release) (w ship.Request, err error) {
	w = ship.Request{Name: s.Instance, Instance: s.old.ID, New: s.old.ID == "", NoRollback: d.request.NoRollback || s.Job, ReadyWithin: d.request.ReadyWithin}
	w.Replicas, w.SeparateData, w.On, w.Starts = s.Replicas, d.request.SeparateData, d.request.On, true
	w.Project, w.BuildsOn, w.Renames, w.DropCommits = d.origin, &s.old.Spec, d.newNames[s.old.ID] != "", d.request.DropCommits
	w.FileNetworks = s.ListNetworks()
	w.Domains = owndomain.Edit{File: r.Domains, HasFile: true, Rewritten: d.listRewritten()}
	if len(r.Run.Volumes) > 0 || r.Run.Replicate.IsOn() || s.old.Replicate != "" || !r.Run.IsEphemeral() {
		w.Replicate = d.request.Replicate
	}
	w.Env = client.Edits{
		Set:  map[string]string{appinfo.ProjectVariable: d.request.Project.DockerName, appinfo.ServiceVariable: s.Name},
		Drop: []string{keepDiskVariable, guestwire.StoppedVariable},
	}
	if err := cmp.Or(d.setGrant(s, &w), w.Check()); err != nil {
		return w, err
	}
	if w.Secrets, err = ship.BundleVariables(r.Variables); err != nil {
		return w, err
	}
	for _, name := range slices.Sorted(maps.Keys(s.Secrets)) {
		w.Secrets = append(w.Secrets, edit.Secret{Name: name, Value: s.Secrets[name]})
	}
	if password, ok := d.request.SitePasswords[s.Name]; ok {
		w.Secrets = append(w.Secrets, password)
	}
	if n := edit.CountSecrets(w.Secrets); n > appspec.MaxSecrets {
		return w, usererr.Errorf(api.ExitUsage, "the variables and files of %s need %d secrets; an instance has at most %d", s.Name, n, appspec.MaxSecrets).
			Hint("move large values that are not secret into configs")
	}
	if old := d.packs[s.Instance]; old != nil {
		for _, name := range listSecretFiles(old) {
			if _, stays := s.Secrets[name]; !stays {
				w.Secrets = append(w.Secrets, edit.Secret{Name: name, Remove: true})
			}
		}
	}
	return w, nil
}
