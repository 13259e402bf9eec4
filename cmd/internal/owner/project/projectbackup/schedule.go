// Package projectbackup backs a compose project up, and restores it, as a whole.
//
// Guarantees: a command checks every service before it changes one, and can be repeated after an interruption.
// A restore fails unless every service of the project returns.
//
// Not guaranteed: each instance has its own backups, so the data of two instances is not from the same moment.
package projectbackup

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	storerun "github.com/formthefog/formation/store/run"
)

// belongsTo is false for a clone or a task, which has the variables of its original under another name.
func belongsTo(project, name string, env map[string]string) bool {
	label, err := compose.ProjectLabel(project)
	return err == nil && env[appinfo.ProjectVariable] == project && storerun.ServiceInstance(label, env[appinfo.ServiceVariable]) == name
}

func listSpecs(ctx context.Context, c *client.Client, project string) ([]appspec.Spec, error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, err
	}
	list := slices.DeleteFunc(slices.Clone(au.Instances()), func(s appspec.Spec) bool { return !belongsTo(project, s.Name, s.Env) })
	slices.SortFunc(list, func(a, b appspec.Spec) int { return cmp.Compare(a.Name, b.Name) })
	return list, nil
}

// member is an instance of a project.
type member struct {
	api.Instance
	schedule backup.Schedule // zero if it has none
}

func (m member) hasSchedule() bool {
	return m.schedule.Instance != "" || m.Spec.Backups != api.BackupSchedule{}
}

// canBeBackedUp is false if no node has a replica, and none is going to.
func (m member) canBeBackedUp() bool {
	return m.Desired.Replicas > 0 && (len(m.Replicas) > 0 || m.Desired.Phase != string(appspec.PhaseStopped))
}

// Project is the instances of a compose project, with their schedules.
type Project struct {
	c       *client.Client
	name    string
	members []member
}

// Load needs the owner's own key. It fails for a project without instances.
func Load(ctx context.Context, c *client.Client, name string) (*Project, error) {
	specs, err := listSpecs(ctx, c, name)
	if err != nil {
		return nil, err
	}
	if len(specs) == 0 {
		return nil, usererr.Errorf(api.ExitNotFound, "you have no instance of a project %.80q", name).
			Hint("give the name that its compose file has; to list your instances: {form ls}")
	}
	p := &Project{c: c, name: name}
	for _, s := range specs {
		var m member
		if m.Instance, err = c.API().Instance(ctx, s.ID); err == nil {
			m.schedule, err = backups.LoadSchedule(ctx, c, m.Instance)
		}
		if err != nil {
			return nil, err
		}
		p.members = append(p.members, m)
	}
	return p, nil
}

// findSchedule returns the schedule of the whole project, or the zero value.
func (p *Project) findSchedule() backup.Schedule {
	for _, m := range p.members {
		if m.schedule.Project != nil {
			return m.schedule
		}
	}
	return backup.Schedule{}
}

// makeRequest asks for a schedule like s, for the present members.
func (p *Project) makeRequest(s backup.Schedule) backups.ScheduleRequest {
	ids := map[string]string{}
	for _, m := range p.members {
		ids[m.Name] = m.ID
	}
	return backups.ScheduleRequest{Place: s.Place, Every: s.Every(), Keep: s.Keep, Project: ids, SameDisk: s.SameDisk}
}

// Scheduled is the schedule of one instance.
type Scheduled struct {
	Name string `json:"name"`
	backups.ScheduleSet
}

func (s Scheduled) String() string {
	return fmt.Sprintf("%s is backed up to %s every %s, keeping %s", s.Name, s.To, backups.EveryText(s.EverySeconds), s.Keep)
}

// Set is backups.SetSchedule for all instances. Each keeps its own interval and retention, unless r names others.
func (p *Project) Set(ctx context.Context, r backups.ScheduleRequest) (done []Scheduled, err error) {
	common := p.makeRequest(r.ApplyTo(p.findSchedule()))
	r.Place, r.Project = common.Place, common.Project
	plans := make([]*backups.SchedulePlan, len(p.members))
	for n, m := range p.members {
		own := common
		if m.hasSchedule() {
			own = r
		}
		if plans[n], err = backups.PlanSchedule(ctx, p.c, m.Instance, own); err != nil {
			return nil, err
		}
	}
	for n, m := range p.members {
		set, err := plans[n].Apply(ctx)
		if err != nil {
			return nil, usererr.Errorf(client.ExitCode(err), "schedule the backups of %s: %w", m.Name, err).Hint("run the same command again")
		}
		done = append(done, Scheduled{m.Name, set})
	}
	return done, nil
}

// ListScheduled returns the instances that have a schedule, and warns about the others. It fails rather than return none.
func (p *Project) ListScheduled(ctx context.Context) (list []api.Instance, err error) {
	if !slices.ContainsFunc(p.members, member.hasSchedule) {
		return nil, usererr.Errorf(api.ExitNotFound, "the project %s has no schedule of backups", p.name).
			Hint("to set one: {form backups set --project %s --to s3://BUCKET/PATH}", p.name)
	}
	for _, m := range p.members {
		if m.hasSchedule() {
			list = append(list, m.Instance)
		} else {
			progress.Warn(ctx, client.KindBackup, "%s has no schedule of backups", m.Name)
		}
	}
	return list, nil
}

// Extend follows a change of a project's services. If the project has a schedule, its new instances get that too,
// and the next backups name the present members.
func Extend(ctx context.Context, c *client.Client, project string) error {
	specs, err := listSpecs(ctx, c, project)
	if err != nil || !slices.ContainsFunc(specs, func(s appspec.Spec) bool { return s.Backups != appspec.Backups{} }) {
		return err
	}
	p, err := Load(ctx, c, project)
	if client.ExitCode(err) == api.ExitNotAllowed { // a limited key, which creates no instance
		return nil
	} else if err != nil {
		return err
	}
	common := p.findSchedule()
	if common.Project == nil {
		return nil
	}
	r := p.makeRequest(common)
	r.IsInherited = true
	for _, m := range p.members {
		// If every schedule names an instance without one, the owner has ended its backups.
		isNew := slices.ContainsFunc(p.members, func(o member) bool { return o.schedule.Project != nil && o.schedule.Project[m.Name] != m.ID })
		if !isNew || m.schedule.Instance != "" {
			continue
		}
		if !m.canBeBackedUp() {
			delete(r.Project, m.Name)
		} else if err := p.addMember(ctx, m, r); err != nil {
			return usererr.Errorf(client.ExitCode(err), "%s is shipped, but lacks the project's schedule of backups: %w", m.Name, err).
				Hint("{form backups set --project %s}", project)
		}
	}
	for _, m := range p.members {
		if m.schedule.Project != nil && !maps.Equal(m.schedule.Project, r.Project) {
			m.schedule.Project = r.Project
			if _, err := backups.SignSchedule(ctx, c, m.Instance, m.schedule); err != nil {
				return err
			}
		}
	}
	return nil
}

func (p *Project) addMember(ctx context.Context, m member, r backups.ScheduleRequest) error {
	i, err := restore.AwaitClaim(ctx, p.c, m.ID)
	if err != nil {
		return err
	}
	set, err := backups.SetSchedule(ctx, p.c, i, r)
	if err == nil {
		progress.Note(ctx, client.KindBackup, "%s", Scheduled{m.Name, set})
	}
	return err
}
