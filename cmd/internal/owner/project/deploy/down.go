package deploy

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
)

// DownRequest says what to take down.
type DownRequest struct {
	Project *compose.Project // from LoadNames
	All     bool             // also the services that are not in the file
	Volumes bool             // delete the instances that have data, instead of stopping them
}

// DownPlan lists the instances to stop or delete.
type DownPlan struct {
	Changes []Change // never nil; Apply keeps an instance after all if it writes something while it stops

	client     *client.Client
	instances  []projectInstance
	deleteData bool
	isReplaced bool // the services of its instances run elsewhere by now
}

// LoadNames finds the project to take down. whole is true if no file limits its services.
func LoadNames(ctx context.Context, o compose.Options) (p *compose.Project, whole bool, err error) {
	if o.Name != "" && len(o.Files) == 0 {
		name, err := compose.ProjectLabel(o.Name)
		if err != nil {
			return nil, false, usererr.Errorf(api.ExitUsage, "%w", err)
		}
		return &compose.Project{Name: name, DockerName: o.Name}, true, nil
	}
	if p, err = loadProject(ctx, o, compose.LoadNames); err == nil && p.IsRefused() {
		err = ReportFindings(ctx, p.Findings)
	}
	if e, ok := errors.AsType[*usererr.Error](err); ok {
		e.Hint("or name the project with -p alone, which needs no file")
	}
	return p, false, err
}

func warnOrphan(ctx context.Context, i projectInstance) {
	progress.Warn(ctx, KindOrphan, "service %s is no longer in the file, but its instance %s remains\nhint: to take it down, add --remove-orphans",
		i.service, i.Name)
}

// PlanDown finds the instances of a project. It changes nothing.
func PlanDown(ctx context.Context, c *client.Client, r DownRequest) (*DownPlan, error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, err
	}
	var list []projectInstance
	err = c.WithStore(ctx, func(s *store.Store) error {
		present, err := findProject(ctx, c, s, au.Instances(), r.Project)
		if err != nil {
			return err
		}
		if r.Project.Folder != "" { // else -p alone has named it
			if _, err := refuseNamesake(ctx, c, r.Project, present, "take that project down from here"); err != nil {
				return err
			}
		}
		for _, i := range present {
			if r.All || i.isDeclared(r.Project) {
				past, err := edit.ReadRecords(ctx, c, au, i.ID)
				if err != nil {
					return err
				}
				i.hadVolumes = hadVolumes(past)
				list = append(list, i)
			} else {
				warnOrphan(ctx, i)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if err := readWritten(ctx, c, list); err != nil {
		return nil, err
	}
	if len(list) == 0 {
		progress.Warn(ctx, KindService, "no service of project %s has an instance\nhint: to list your instances: {form ls}", r.Project.Name)
	}
	return planTakeDown(c, list, r.Volumes), nil
}

// planTakeDown stops the instances that have data or additions, unless deleteData is set, and deletes the others.
func planTakeDown(c *client.Client, list []projectInstance, deleteData bool) *DownPlan {
	p := &DownPlan{client: c, instances: slices.Clone(list), deleteData: deleteData}
	p.listChanges()
	return p
}

// removeReplaced takes down instances whose services have moved to others. refuseLeavingFiles has checked their disks.
func removeReplaced(ctx context.Context, c *client.Client, list []projectInstance) error {
	p := planTakeDown(c, lists.Map(list, projectInstance.withoutFiles), false)
	p.isReplaced = true
	return p.Apply(ctx)
}

func (i projectInstance) withoutFiles() projectInstance {
	i.written = codes.WrittenNothing
	return i
}

func (p *DownPlan) listChanges() {
	p.Changes = []Change{}
	for _, i := range p.instances {
		done := Deleted
		if p.keeps(i) {
			done = Stopped
		}
		for _, s := range i.listServices() {
			p.Changes = append(p.Changes, Change{Service: s.Name, ID: i.ID, Name: s.Instance, Done: done})
		}
	}
	slices.SortStableFunc(p.Changes, func(a, b Change) int { return strings.Compare(a.Name, b.Name) })
}

func (p *DownPlan) keeps(i projectInstance) bool { return i.isWorthKeeping() && !p.deleteData }

func (i projectInstance) isWorthKeeping() bool {
	return i.hasFiles() || len(i.listAdditions()) > 0
}

// hadVolumes does not rely on the present label, which a rollback or a delegate can remove while a node has the volumes.
func hadVolumes(past []crdt.Record) bool {
	return slices.ContainsFunc(past, func(r crdt.Record) bool { return projectInstance{Spec: r.Spec}.hasVolumes() })
}

// listAdditions names what commands have given an instance, and its file would not bring back.
func (i projectInstance) listAdditions() (names []string) {
	if i.hadVolumes && !i.hasData() {
		names = append(names, "the volumes of an earlier release")
	}
	if i.Labels[sitepass.Label] != "" && !i.passedPassword {
		names = append(names, "its site's password")
	}
	if i.Backups != (appspec.Backups{}) && !i.passedBackups {
		names = append(names, "its schedule of backups")
	}
	for _, r := range domain.Rules(i.Domains) {
		if !r.FromFile {
			names = append(names, "the domain "+r.Address())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(i.Jobs)) {
		if !i.Jobs[name].FromPack {
			names = append(names, "the job "+name)
		}
	}
	return names
}

// Apply stops each service before those that it depends on, and waits for each level but the last. It deletes nothing if an
// instance that the plan deletes has got data since; the error then wraps edit.ErrStalePlan.
func (p *DownPlan) Apply(ctx context.Context) error {
	for _, i := range p.instances {
		if err := checkTakeDown(ctx, p.client, i, p.keeps(i)); err != nil {
			return err
		}
	}
	for _, level := range listStopLevels(p.instances) { // also those to delete: a deleted instance is off the mesh at once
		if err := p.submitChanges(ctx, level, nil); err != nil {
			return err
		}
		if err := p.awaitStops(ctx, level); err != nil {
			return err
		}
	}
	if err := p.awaitLastWrites(ctx); err != nil {
		return err
	}
	if err := p.submitChanges(ctx, lists.Filter(p.instances, p.keeps), p.listDeleted()); err != nil {
		return err
	}
	for _, i := range p.instances {
		kept := i.listAdditions()
		if p.keeps(i) {
			if i.hasFiles() {
				kept = []string{"its data"}
			}
			progress.Note(ctx, client.KindDisk, "%s keeps %s; to delete it: {form rm %s}", i.Name, strings.Join(kept, ", "), i.listNames())
			continue
		}
		i.passedPassword = true // the record of its deletion has it
		if kept = i.listAdditions(); len(kept) > 0 {
			progress.Warn(ctx, KindService, "the next {form up} starts %s without %s\n"+
				"hint: to set such things again, use {form domain add}, {form jobs add} and {form backups set}", i.Name, strings.Join(kept, ", "))
		}
		if i.hasVolumes() || i.written.IsSomething() {
			progress.Note(ctx, client.KindDisk, "nodes keep the data of %s for seven days: {form restore --deleted %s --name %[1]s}", i.Name, i.ID)
		}
	}
	return nil
}

func (p *DownPlan) listDeleted() []projectInstance {
	return lists.Filter(p.instances, func(i projectInstance) bool { return !p.keeps(i) })
}

// awaitLastWrites stops the instances that seem to have no data, and then decides about them. Redis, for one, writes
// its first file when it ends.
func (p *DownPlan) awaitLastWrites(ctx context.Context) error {
	undecided := p.listDeleted()
	if p.deleteData || p.isReplaced || len(undecided) == 0 {
		return nil
	}
	if err := p.submitChanges(ctx, p.instances, nil); err != nil {
		return err
	}
	if err := p.awaitStops(ctx, undecided); err != nil {
		return err
	}
	defer p.listChanges()
	return readWritten(ctx, p.client, p.instances)
}

// submitChanges signs all stops before it changes anything.
func (p *DownPlan) submitChanges(ctx context.Context, stopped, deleted []projectInstance) error {
	au, err := p.client.LoadAuthorFor(ctx, lists.Map(p.instances, func(i projectInstance) string { return i.ID })...)
	if err != nil {
		return err
	}
	for _, i := range p.instances {
		now, _ := client.FindSpec(au, i.ID)
		if !p.keeps(i) && p.keeps(projectInstance{Spec: now, passedPassword: i.passedPassword, passedBackups: i.passedBackups}) {
			return usererr.Errorf(api.ExitFailed, "%s was not taken down: %w", i.Name, edit.ErrStalePlan).Hint("it has data now; run the command again to stop it")
		}
	}
	var all [][]byte
	for _, i := range stopped {
		p.client.ExpectStop(i.ID)
		raws, err := p.signStop(ctx, au, i)
		if err != nil {
			return client.ExplainSignError("take down "+i.Name, i.Name, err)
		}
		all = append(all, raws...)
	}
	for _, i := range deleted {
		if err := edit.DeleteWith(ctx, p.client, au, i.ID); err != nil {
			return client.ExplainSignError("take down "+i.Name, i.Name, err)
		}
	}
	if len(all) > 0 {
		if _, err := p.client.API().Submit(ctx, all); err != nil {
			return err
		}
	}
	for _, i := range stopped {
		p.client.NoteSigned(i.ID, client.SignedChange{Name: i.Name, Stops: true})
	}
	return nil
}

// signStop also notes that a carry-over has ended, which a stopped instance no longer shows.
func (p *DownPlan) signStop(ctx context.Context, au *crdt.Author, i projectInstance) ([][]byte, error) {
	var edits client.Edits
	if i.Env[keepDiskVariable] == carriesOver {
		now, err := p.client.API().Instance(ctx, i.ID)
		if err != nil {
			return nil, err
		}
		if hasCarriedOver(now) {
			edits.Drop = []string{keepDiskVariable}
		}
	}
	return au.Set(i.ID, func(s *appspec.Spec) { s.Phase, s.Env = appspec.PhaseStopped, edits.ApplyTo(s.Env) })
}

// Wait follows Apply, and returns once the VMs of the stopped instances have ended.
func (p *DownPlan) Wait(ctx context.Context) error {
	return p.awaitStops(ctx, lists.Filter(p.instances, p.keeps))
}

func (p *DownPlan) awaitStops(ctx context.Context, stopped []projectInstance) error {
	step := progress.Start(ctx, KindService, "stopping")
	defer step.Done()
	for _, i := range stopped {
		last, err := await.Until(ctx, p.client, i.ID, func(_ *client.Waiting, i api.Instance) (bool, error) {
			return i.Status != api.StatusPending || i.Desired.Phase != string(appspec.PhaseStopped), nil
		})
		if err != nil {
			return err
		}
		p.client.WarnKilled(ctx, last)
	}
	return nil
}
