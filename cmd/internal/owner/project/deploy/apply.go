package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/semaphore"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/owner/project/projectbackup"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store"
)

// Result is what Apply has done.
type Result struct {
	Changes []Change
	Running []Running
}

// Running is a service that was shipped, and is ready or has completed.
type Running struct {
	*compose.Service
	ID string // of its instance
}

// Apply ships the services in the order of their dependencies, and waits until they are ready. It
// returns the result also with an error. If ctx has a deadline, that replaces the time which a
// service's health check allows.
func (d *Plan) Apply(ctx context.Context) (r Result, err error) {
	if d.applied.Swap(true) {
		return r, errors.New("the plan was applied already")
	}
	err = d.client.WithStore(ctx, func(*store.Store) error { return d.startServices(ctx) })
	for _, s := range d.services {
		c := s.describe(s.done)
		if s.err != nil {
			c.Error, c.Code = s.err.Error(), client.Code(s.err)
		}
		for _, m := range s.listMembers() {
			if s.err == nil && m.Replicas > 0 && s.done != Skipped {
				r.Running = append(r.Running, Running{m, s.id})
			}
		}
		r.Changes = append(r.Changes, s.splitChange(c)...)
	}
	sortChanges(r.Changes)
	switch {
	case err != nil:
	case d.request.RemoveOrphans:
		down := planTakeDown(d.client, d.orphans, false)
		if err = down.Apply(ctx); err == nil {
			r.Changes = append(r.Changes, down.Changes...)
		}
	default:
		d.WarnOrphans(ctx)
	}
	if ctx.Err() == nil { // also for the services that run beside a failed one
		backupsErr := projectbackup.Extend(ctx, d.client, d.request.Project.DockerName)
		if err == nil {
			err = backupsErr
		} else if backupsErr != nil {
			progress.Warn(ctx, client.KindBackup, "%v", backupsErr)
		}
	}
	return r, err
}

// maxShips is how many services are shipped at once. A node fetches each pack over two streams, and gets eight from form.
const maxShips = 4

// startServices ships every service as soon as its dependencies allow, and waits for all.
// A failure keeps only the services that depend on the failed one from being shipped.
func (d *Plan) startServices(ctx context.Context) error {
	step := progress.Start(ctx, KindService, "starting "+d.request.Project.Name)
	stopOffer := d.offerNoWait(ctx)
	ships := semaphore.NewWeighted(maxShips)
	var all sync.WaitGroup
	for _, s := range d.services {
		all.Go(func() {
			defer close(s.finished)
			s.err = d.startService(ctx, s, ships)
		})
	}
	all.Wait()
	stopOffer()
	step.Done()
	if err := ctx.Err(); err != nil {
		progress.Note(ctx, KindService, "services that were shipped keep running; run {form up} again to continue")
		return d.explainTimeout(err)
	}
	transferErr := d.finishTransfers(ctx)
	failure := &usererr.Error{Code: api.ExitFailed}
	for _, s := range d.services {
		switch {
		case s.err == nil:
		case d.isOptional(s) && !isOvertaken(s.err):
			progress.Warn(ctx, KindService, "%s, which is not required: %v", s.Name, s.err)
		default:
			failure.Text = strings.TrimSpace(fmt.Sprintf("%s\n%s: %v", failure.Text, s.Name, s.err))
			failure.Code = max(failure.Code, api.ExitCode(s.err))
			if isOvertaken(s.err) {
				failure.Err = s.err
			}
			if e, ok := errors.AsType[*usererr.Error](s.err); ok {
				failure.Code, failure.Hints = max(failure.Code, e.Code), append(failure.Hints, e.Hints...)
			}
		}
	}
	spreadErr := d.spreadKeys(ctx) // also for the services that run beside a failed one
	if failure.Text != "" {
		return failure
	} else if err := cmp.Or(transferErr, spreadErr); err != nil {
		return err
	}
	if err := d.awaitHolders(ctx); err != nil {
		return err
	}
	for _, s := range d.services {
		if s.id != "" && s.plan != nil && s.plan.LeavesHosts() {
			if err := ship.FinishLeaving(ctx, d.client, api.Instance{ID: s.id, Name: s.Instance}); err != nil {
				return err
			}
		}
	}
	return nil
}

// isOptional reports whether a service has dependents, none of which requires it.
func (d *Plan) isOptional(s *service) (optional bool) {
	for _, other := range d.services {
		for _, dep := range other.DependsOn {
			if dep.Service == s.Name && dep.Required {
				return false
			}
			optional = optional || dep.Service == s.Name
		}
	}
	return optional
}

// awaitHolders serves the new packs until enough nodes have them.
func (d *Plan) awaitHolders(ctx context.Context) error {
	step := progress.Start(ctx, KindService, "waiting for peers to store the packs")
	defer step.Done()
	warnings := progress.WithObserver(ctx, func(e progress.Event) {
		if e.Type == progress.TypeWarning {
			progress.Emit(ctx, e)
		}
	})
	errs := make([]error, len(d.services))
	var all sync.WaitGroup
	for n, s := range d.services {
		if s.Replicas > 0 && s.err == nil && s.old.Pack != s.plan.Pack.String() {
			all.Go(func() {
				errs[n] = await.ServeUntilStored(warnings, d.client, s.plan.Pack, s.id, nil, await.DefaultHold)
			})
		}
	}
	all.Wait()
	for _, s := range d.services {
		if s.Replicas > 0 && s.err == nil {
			ship.WarnOfStandbys(ctx, d.client, s.id, s.plan.Before, s.plan.After)
		}
	}
	return errors.Join(errs...)
}

// startService holds a place in ships only while it ships, and never while it waits for a service.
func (d *Plan) startService(ctx context.Context, s *service, ships *semaphore.Weighted) error {
	if s.Replicas == 0 {
		if s.id == "" {
			return nil
		}
		s.done = Stopped
		return d.changeSpec(ctx, s, stopSpec)
	}
	restart, err := d.awaitDependencies(s)
	if err != nil {
		return err
	}
	if err := ships.Acquire(ctx, 1); err != nil {
		return err
	}
	err = d.shipService(ctx, s, restart || d.request.recreates(s))
	ships.Release(1)
	if err != nil {
		return err
	}
	if err := d.awaitService(ctx, s); err != nil {
		return err
	}
	if err := d.awaitMembers(ctx, s); err != nil {
		return err
	}
	d.reportConflicts(ctx, s)
	return d.deleteFormerInstances(ctx, s)
}

// awaitDependencies also reports whether the update of a dependency restarts s.
func (d *Plan) awaitDependencies(s *service) (restart bool, err error) {
	for _, dep := range s.DependsOn {
		other := d.services[slices.IndexFunc(d.services, func(o *service) bool { return o.Name == dep.Service })]
		if s.old.ID != "" && s.old.Phase != appspec.PhaseStopped && other.old.ID != "" && other.old.Phase != appspec.PhaseStopped {
			<-other.finished // an update that ends while its database restarts would be undone
		}
		if !other.awaitCondition(dep.Condition) && dep.Required {
			return false, fmt.Errorf("not shipped, because it depends on %s", other.Name)
		}
		restart = restart || dep.Restart && (other.done == Updated || other.done == Restarted)
	}
	return restart, nil
}

func (s *service) awaitCondition(condition string) bool {
	var early chan struct{}
	if condition == compose.Started && len(s.former) == 0 { // those still have the names
		early = s.started
	}
	select {
	case <-early:
		return true
	case <-s.finished:
		return s.err == nil
	}
}

func (d *Plan) changeSpec(ctx context.Context, s *service, mutate func(*appspec.Spec)) error {
	i, err := d.client.API().Instance(ctx, s.id)
	if err != nil {
		return err
	}
	return edit.Spec(ctx, d.client, i, mutate)
}

func (d *Plan) shipService(ctx context.Context, s *service, restart bool) error {
	apply := ship.ApplyOrReplan
	if d.isShown {
		apply = ship.Apply
	}
	done, err := apply(progress.WithObserver(ctx, nil), d.client, s.plan)
	if errors.Is(err, edit.ErrNameTaken) {
		return nameTakenError(s, err)
	}
	if err != nil {
		return err
	}
	id := done.ID
	s.plan = done.Plan
	s.id, s.done = id, Updated
	if _, isGiven := d.request.SitePasswords[s.Name]; isGiven && slices.Contains(s.plan.Secrets, sitepass.SecretName) {
		progress.Note(ctx, KindService, "the site of %s has a new password", s.Instance)
	}
	i, err := d.client.API().Instance(ctx, id)
	switch {
	case s.old.ID == "":
		s.done = Created
	case s.old.Phase == appspec.PhaseStopped:
		s.done = Started
	case err != nil || i.Generation != s.old.Generation && !s.plan.OnlyNotesOrigin():
	case restart || (s.Restart == guestwire.RestartNever || s.SharedVM() != nil) && i.Status == api.StatusFailure:
		s.done = Restarted
		return d.changeSpec(ctx, s, func(spec *appspec.Spec) { spec.Restart++ })
	default:
		s.done = Unchanged
	}
	return err
}

func nameTakenError(s *service, err error) error {
	e := usererr.Errorf(api.ExitFailed, "another command has created %s in the meantime", s.Instance).Hint("run {form up} again")
	e.Err = err
	return e
}

func isOvertaken(err error) bool {
	return errors.Is(err, edit.ErrNameTaken) || errors.Is(err, await.ErrOvertaken)
}

// Up plans and applies a request. If another command, such as a restore, creates or updates one of the
// instances meanwhile, Up plans again on that result. planned is false if nothing was applied.
func Up(ctx context.Context, c *client.Client, r UpRequest) (done Result, planned bool, err error) {
	const maxPlans = 5
	for range maxPlans {
		var p *Plan
		if p, err = PlanUp(ctx, c, r); err == nil {
			planned = true
			done, err = p.Apply(ctx)
		}
		if !isOvertaken(err) {
			break
		}
	}
	return done, planned, err
}
