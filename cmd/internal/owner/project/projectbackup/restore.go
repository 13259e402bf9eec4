package projectbackup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/restore"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
	storerun "github.com/formthefog/formation/store/run"
)

// Completed follows a name in appspec.Spec.Needs if that instance must have ended.
const Completed = ":completed"

// RestoreRequest says which project to restore.
type RestoreRequest struct {
	Project string
	From    *backups.List
	Backups []string       // the IDs of backups to take instead of the newest ones
	Target  restore.Target // applies to each instance; its Name is ignored
}

// RestorePlan has the downloaded backups of a project. Apply it at most once, and close it after use.
type RestorePlan struct {
	Replaces []string // the instances whose present data becomes a checkpoint

	c        *client.Client
	request  RestoreRequest
	services []*service
	lacking  []string
}

// service is one instance of a RestorePlan.
type service struct {
	choice
	present   api.Instance     // zero until it exists
	todo      []backups.Listed // empty if an earlier run has restored it
	downloads []*backups.Downloaded
	first     *restore.Plan // of downloads[0]
	needs     []need

	finished chan struct{} // closed once present and err are final
	err      error
}

type need struct {
	*service
	mustEnd bool
}

// Outcome is what has happened to one instance.
type Outcome struct {
	ID   string    `json:"id"`
	Name string    `json:"name"`
	Done string    `json:"done"`          // "restored", or "unchanged" if an earlier run has restored it
	Made time.Time `json:"made,omitzero"` // of the backup
}

func (o Outcome) String() string {
	if o.Made.IsZero() {
		return o.Name + ": " + o.Done
	}
	return fmt.Sprintf("%s: %s from %s", o.Name, o.Done, o.Made.Local().Format(time.DateTime))
}

// PlanRestore downloads and checks the backups of all services. It changes nothing in the swarm.
func PlanRestore(ctx context.Context, c *client.Client, r RestoreRequest) (*RestorePlan, error) {
	choices, lacking, err := chooseBackups(ctx, *r.From, r.Project, r.Backups)
	if err != nil {
		return nil, err
	}
	p := &RestorePlan{c: c, request: r, lacking: lacking}
	for _, ch := range choices {
		p.services = append(p.services, &service{choice: ch, todo: ch.backups, finished: make(chan struct{})})
	}
	if err := p.skipRestored(ctx); err != nil {
		return nil, err
	}
	for _, s := range p.services {
		p.linkNeeds(s)
		if err := p.prepareService(ctx, s); err != nil {
			return nil, errors.Join(err, p.Close())
		}
	}
	return p, nil
}

// Close frees the backups' space on this machine.
func (p *RestorePlan) Close() (err error) {
	for _, s := range p.services {
		for _, d := range s.downloads {
			err = errors.Join(err, d.Close())
		}
	}
	return err
}

// skipRestored leaves out the replicas that an interrupted run has restored, because they may have newer data by now.
func (p *RestorePlan) skipRestored(ctx context.Context) error {
	au, err := p.c.LoadAuthorFor(ctx)
	if err != nil {
		return err
	}
	mine := au.Instances()
	var restored []*service
	for _, s := range p.services {
		at := slices.IndexFunc(mine, func(o appspec.Spec) bool { return slices.Contains(backup.ListNames(o.Name, o.Env), s.name()) })
		if at < 0 {
			continue
		}
		if !belongsTo(p.request.Project, mine[at].Name, mine[at].Env) {
			return usererr.Errorf(api.ExitUsage, "your instance %s does not belong to the project %s; nothing was changed", s.name(), p.request.Project).
				Hint("delete that instance first, or restore each service with --instance")
		}
		if s.present, err = p.c.API().Instance(ctx, mine[at].ID); err != nil {
			return err
		}
		schedule, err := backups.LoadSchedule(ctx, p.c, s.present)
		if err != nil {
			return err
		}
		waiting := slices.DeleteFunc(slices.Clone(s.backups), func(b backups.Listed) bool { return !appinfo.AwaitsData(mine[at], s.present, b.Slot) })
		// The schedule does not tell which of several replicas were restored.
		isOwn := !slices.ContainsFunc(s.backups, func(b backups.Listed) bool { return b.Instance != s.present.ID })
		if len(waiting) > 0 {
			s.todo = waiting
		} else if !s.isNamed && !schedule.Restored.IsZero() && (isOwn || len(s.backups) == 1 && !s.backups[0].Made.After(schedule.Restored)) {
			restored = append(restored, s)
		}
	}
	isUnfinished := slices.ContainsFunc(p.services, func(s *service) bool {
		return !slices.Contains(restored, s) && s.todo[0].Instance != s.present.ID
	})
	for _, s := range restored {
		if isUnfinished {
			s.todo = nil
			progress.Note(ctx, client.KindRestore, "%s was restored before, and keeps its present data\nhint: to replace that too, add --backup %s",
				s.name(), s.backups[0].ID)
		}
	}
	return nil
}

// linkNeeds ignores a dependency that would close a cycle: the backups may stem from different compose files.
func (p *RestorePlan) linkNeeds(s *service) {
	for _, entry := range s.backups[0].Manifest().Spec().Needs {
		name, mustEnd := strings.CutSuffix(entry, Completed)
		for _, other := range p.services {
			if slices.Contains(other.backups[0].Names(), name) && !other.reaches(s, map[*service]bool{}) {
				s.needs = append(s.needs, need{other, mustEnd})
			}
		}
	}
}

func (s *service) reaches(goal *service, seen map[*service]bool) bool {
	seen[s] = true
	return s == goal || slices.ContainsFunc(s.needs, func(n need) bool { return !seen[n.service] && n.reaches(goal, seen) })
}

func (p *RestorePlan) prepareService(ctx context.Context, s *service) (err error) {
	if len(s.todo) == 0 {
		return nil
	}
	for _, b := range s.todo {
		if s.present.ID != "" && b.Manifest().HasData() && b.Slot >= s.present.Desired.Replicas {
			return usererr.Errorf(api.ExitUsage, "%s has no replica %d for backup %s; nothing was changed", s.name(), b.Slot, b.ID).
				Hint("{form scale %s %d --separate-data}", s.name(), b.Manifest().Replicas)
		}
		d, err := p.request.From.Download(ctx, b, p.c.PackStore())
		if err != nil {
			return err
		}
		s.downloads = append(s.downloads, d)
	}
	if s.first, err = p.planReplica(ctx, s.downloads[0]); err != nil {
		return err
	}
	if s.first.Replaces && s.first.Source.HasData() {
		p.Replaces = append(p.Replaces, s.name())
	}
	return s.first.CheckNewInstance(ctx, p.c)
}

func (p *RestorePlan) planReplica(ctx context.Context, d *backups.Downloaded) (*restore.Plan, error) {
	to := p.request.Target
	to.Name, to.DiskIsOptional = "", true
	if d.Manifest.NoVolumes {
		to.Replicate = storerun.Replication{}
	}
	return restore.PlanScheduled(ctx, p.c, d, to)
}

// Apply restores each service once those that it depends on are ready. It returns the outcomes also with an error.
func (p *RestorePlan) Apply(ctx context.Context) ([]Outcome, error) {
	step := progress.Start(ctx, client.KindRestore, "restoring "+p.request.Project)
	defer step.Done()
	lines := progress.WithObserver(ctx, func(e progress.Event) { // a terminal shows one step at a time
		switch e.Type {
		case progress.TypeState:
			progress.Note(ctx, e.Kind, "%s", e.Text)
		case progress.TypeNote, progress.TypeWarning:
			progress.Emit(ctx, e)
		}
	})
	var all sync.WaitGroup
	for _, s := range p.services {
		all.Go(func() {
			defer close(s.finished)
			s.err = p.restoreService(lines, s)
		})
	}
	all.Wait()
	done, failure := []Outcome{}, &usererr.Error{Code: api.ExitFailed, Err: ctx.Err()}
	for _, s := range p.services {
		switch {
		case s.err != nil:
			text, hints, code := client.Explain(s.err)
			failure.Text += "\n" + s.name() + ": " + text
			failure.Code, failure.Hints = max(failure.Code, code), append(failure.Hints, hints...)
		case len(s.todo) == 0:
			done = append(done, Outcome{ID: s.present.ID, Name: s.name(), Done: "unchanged"})
		default:
			done = append(done, Outcome{s.present.ID, s.name(), "restored", s.todo[0].Made})
		}
	}
	if failure.Text != "" {
		failure.Hint("run the same command again to continue")
	}
	if len(p.lacking) > 0 {
		failure.Text += fmt.Sprintf("\n%s has no backup of %s", p.request.From.Place, strings.Join(p.lacking, ", "))
		failure.Hint("restore those from another place, or start them without data: {form up -d}")
	}
	if failure.Text == "" {
		return done, nil
	}
	failure.Text = "the project " + p.request.Project + " is not complete:" + failure.Text
	return done, failure
}

func (p *RestorePlan) restoreService(ctx context.Context, s *service) (err error) {
	for _, n := range s.needs {
		<-n.finished
		if n.err != nil {
			return fmt.Errorf("not restored, because it depends on %s", n.name())
		}
		if err := p.awaitService(ctx, n); err != nil {
			return err
		}
	}
	if len(s.todo) == 0 {
		return p.awaitService(ctx, need{service: s})
	}
	for n, d := range s.downloads {
		next := s.first
		if n > 0 { // only now does the instance exist
			if next, err = p.planReplica(ctx, d); err != nil {
				return err
			}
		}
		done, err := restore.Apply(ctx, p.c, next)
		if err != nil {
			return err
		}
		s.present = done.Instance
	}
	return nil
}

// awaitService waits until an instance is ready or has ended, unless only its owner can start it.
func (p *RestorePlan) awaitService(ctx context.Context, n need) error {
	_, err := await.Until(ctx, p.c, n.present.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		switch {
		case i.Desired.Phase == string(appspec.PhaseStopped), len(i.Spec.HeldFor)+len(n.lacking) > 0,
			slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Ready && (!n.mustEnd || r.Code == codes.Completed) }):
			return true, nil
		case w.HasFailed(i):
			return false, usererr.Errorf(api.ExitFailed, "%s", p.c.StatusText(i)).Hint("%s", p.c.LogHint(i))
		}
		return false, await.ResyncSecrets(ctx, p.c, i)
	})
	return err
}
