package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/compose"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guest"
)

const (
	// readyGrace is how long a running app may take to become ready, in addition to the time that
	// its health check allows.
	readyGrace   = 5 * time.Minute
	failureLines = 15 // log lines shown for a failed service

	// Phrases in a guest's reason: the app has exited, has completed, or runs and is being checked.
	// Guests of every version must keep them.
	reasonExited    = "entrypoint exited with code "
	reasonCompleted = reasonExited + "0"
	reasonChecking  = "waiting: "
)

// startServices ships every service as soon as its dependencies allow, and waits for all.
// A failure keeps only the services that depend on the failed one from being shipped.
func (d *deployment) startServices(ctx context.Context) error {
	task := d.app.p.Start("starting " + d.project.Name)
	var all sync.WaitGroup
	for _, s := range d.services {
		all.Go(func() {
			defer close(s.finished)
			s.err = d.startService(ctx, s)
		})
	}
	all.Wait()
	task.Done()
	if err := ctx.Err(); err != nil {
		d.app.p.Note("services that were shipped keep running; run form up again to continue")
		return err
	}
	failure := &usererr.Error{Code: api.ExitFailed}
	for _, s := range d.services {
		switch {
		case s.err == nil:
		case d.isOptional(s):
			d.app.p.Warn("%s, which is not required: %v", s.Name, s.err)
		default:
			failure.Text = strings.TrimSpace(fmt.Sprintf("%s\n%s: %v", failure.Text, s.Name, s.err))
			failure.Code = max(failure.Code, api.ExitCode(s.err))
			if e, ok := errors.AsType[*usererr.Error](s.err); ok {
				failure.Code, failure.Hints = max(failure.Code, e.Code), append(failure.Hints, e.Hints...)
			}
		}
	}
	if failure.Text != "" {
		return failure
	}
	return d.awaitHolders(ctx)
}

// isOptional reports whether a service has dependents, none of which requires it.
func (d *deployment) isOptional(s *upService) (optional bool) {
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

// rawWriter prints whole lines, also with --quiet.
type rawWriter struct{ p *cli.Printer }

func (w rawWriter) Write(b []byte) (int, error) {
	w.p.Raw(strings.TrimSuffix(string(b), "\n"))
	return len(b), nil
}

// awaitHolders serves the new packs until enough nodes have them.
func (d *deployment) awaitHolders(ctx context.Context) error {
	task := d.app.p.Start("waiting for peers to store the packs")
	defer task.Done()
	errs := make([]error, len(d.services))
	var all sync.WaitGroup
	for n, s := range d.services {
		if s.Replicas > 0 && s.err == nil && s.old.Pack != s.plan.Pack.String() {
			all.Go(func() {
				errs[n] = d.conn.ServeUntilStored(progress.WithObserver(ctx, d.app.withoutNotes(rawWriter{d.app.p}).p.Observe), s.plan.Pack, s.id, nil, client.DefaultHold)
			})
		}
	}
	all.Wait()
	return errors.Join(errs...)
}

func (d *deployment) startService(ctx context.Context, s *upService) error {
	if s.Replicas == 0 {
		if s.id == "" {
			return nil
		}
		s.done = "stopped"
		return d.changeSpec(ctx, s, func(spec *crdt.Spec) { spec.Phase = crdt.PhaseStopped })
	}
	restart, err := d.awaitDependencies(s)
	if err != nil {
		return err
	}
	if err := d.shipService(ctx, s, restart || d.options.recreates(s.Name)); err != nil {
		return err
	}
	return d.awaitService(ctx, s)
}

// awaitDependencies also reports whether the update of a dependency restarts s.
func (d *deployment) awaitDependencies(s *upService) (restart bool, err error) {
	for _, dep := range s.DependsOn {
		other := d.services[slices.IndexFunc(d.services, func(o *upService) bool { return o.Name == dep.Service })]
		if !other.awaitCondition(dep.Condition) && dep.Required {
			return false, fmt.Errorf("not shipped, because it depends on %s", other.Name)
		}
		restart = restart || dep.Restart && (other.done == "updated" || other.done == "restarted")
	}
	return restart, nil
}

func (s *upService) awaitCondition(condition string) bool {
	var early chan struct{}
	if condition == compose.Started {
		early = s.started
	}
	select {
	case <-early:
		return true
	case <-s.finished:
		return s.err == nil
	}
}

func (d *deployment) changeSpec(ctx context.Context, s *upService, mutate func(*crdt.Spec)) error {
	i, err := d.conn.API().Instance(ctx, s.id)
	if err != nil {
		return err
	}
	return d.conn.Change(ctx, i, mutate)
}

func (d *deployment) shipService(ctx context.Context, s *upService, restart bool) error {
	done, err := d.conn.ApplyOrReplan(progress.WithObserver(ctx, nil), s.plan)
	if errors.Is(err, client.ErrNameTaken) {
		return usererr.Errorf(api.ExitFailed, "another command has created %s in the meantime", s.Instance).Hint("run form up again")
	}
	if err != nil {
		return err
	}
	id := done.ID
	s.plan = done.Plan
	s.id, s.done = id, "updated"
	i, err := d.conn.API().Instance(ctx, id)
	switch {
	case s.old.ID == "":
		s.done = "created"
	case s.old.Phase == crdt.PhaseStopped:
		s.done = "started"
	case err != nil || i.Generation != s.old.Generation:
	case restart || s.Restart == guest.RestartNever && i.Status == api.StatusFailure:
		s.done = "restarted"
		return d.changeSpec(ctx, s, func(spec *crdt.Spec) { spec.Restart++ })
	default:
		s.done = "unchanged"
	}
	return err
}

// serviceProgress is the state of the replicas of an instance's current generation.
type serviceProgress struct {
	started, ready, completed bool
	crash                     string // the reason of a replica whose app has failed
}

func readServiceProgress(i api.Instance) (p serviceProgress) {
	working := false
	for _, r := range i.Replicas {
		if r.Generation < i.Generation || r.Live == "dead" {
			continue
		}
		p.started = p.started || r.Ready || r.Phase == string(crdt.ClaimUnhealthy) || strings.HasPrefix(r.Reason, reasonChecking)
		p.ready = p.ready || r.Ready && i.Status == api.StatusSuccess
		if !r.Ready && strings.Contains(r.Reason, reasonExited) && !strings.Contains(r.Reason, reasonCompleted) {
			p.crash = r.Reason
		}
		working = working || client.ReplicaRank(r) < client.NotRunning && !strings.Contains(r.Reason, reasonCompleted)
	}
	p.completed = p.ready && !working
	return p
}

// readyTimeout returns how long the service may run without becoming ready.
func (s *upService) readyTimeout() time.Duration {
	limit := readyGrace + time.Duration(s.root.Run.StartPeriod)*time.Second
	if h := s.root.Run.Health; h != nil {
		limit += time.Duration(int64(h.Retries)*h.Interval) * time.Millisecond
	}
	return limit * time.Duration(s.Replicas)
}

// awaitService follows a service until it is ready, or a job until it has completed.
func (d *deployment) awaitService(ctx context.Context, s *upService) error {
	a, pack := d.app, s.plan.Pack.String()
	var keeper *client.SecretDelivery
	if client.CountSecrets(s.want.Secrets) > 0 {
		keeper = d.conn.NewSecretDelivery()
	}
	var startedAt time.Time
	firstCrash := ""
	// The states of all services appear as lines, also on a terminal.
	report := d.conn.NewReporter(progress.WithObserver(ctx, func(e progress.Event) {
		if e.Type == progress.TypeState {
			progress.Note(ctx, e.Kind, "%s", e.Text)
		}
	}), "waiting")
	defer report.Done()
	_, err := d.conn.Wait(ctx, s.id, func(w *client.Waiting, i api.Instance) (bool, error) {
		if i.Pack != pack || i.Desired.Phase == string(crdt.PhaseStopped) {
			return false, usererr.Errorf(api.ExitFailed, "another command has changed %s in the meantime", i.Name).Hint("form status %s", i.Name)
		}
		if _, err := keeper.Update(ctx, i); err != nil {
			return false, err
		}
		if _, err := d.conn.ResyncSecrets(ctx, i); err != nil {
			return false, err
		}
		report.Report(ctx, i)
		p := readServiceProgress(i)
		if p.started && startedAt.IsZero() {
			startedAt = time.Now()
			close(s.started)
		}
		firstCrash = cmp.Or(firstCrash, p.crash)
		switch {
		case p.crash != "" && s.Restart == guest.RestartNever:
			return false, d.describeFailure(ctx, i, p.crash).Hint("run form up to try again")
		case p.completed || p.ready && !s.Job:
			if firstCrash != "" {
				a.p.Warn("%s failed at first and was restarted, so its set-up may be incomplete: %s\nhint: form logs %s", s.Name, firstCrash, i.Name)
			}
			a.notePublicURLs(ctx, d.conn, s.id)
			if s.Public && len(i.Public) == 0 {
				a.p.Warn("no ingress node serves %s yet\nhint: form manage get urls %s", s.Name, i.Name)
			}
			return true, nil
		case w.HasFailed(i):
			return false, d.describeFailure(ctx, i, i.Reason).Hint("the swarm keeps trying; to stop it: form manage stop %s", i.Name)
		case p.started && !s.Job && a.flags.timeout == 0 && w.Passed(startedAt, s.readyTimeout()):
			return false, d.describeFailure(ctx, i, fmt.Sprintf("not ready after %s: %s", s.readyTimeout(), i.Reason)).Hint("to wait longer: --timeout 1h")
		}
		return false, nil
	})
	return err
}

// describeFailure adds the end of an instance's log to the reason for its failure.
func (d *deployment) describeFailure(ctx context.Context, i api.Instance, reason string) *usererr.Error {
	e := usererr.Errorf(api.ExitFailed, "%s", reason).Hint("to see its placement: form manage explain %s", i.Name)
	if strings.Contains(reason, "memory") {
		e.Hint("mem_limit sets the memory of a service; the default is 1 GiB")
	}
	at := slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return !r.Ready && r.Live != "dead" })
	if at < 0 {
		return e
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	node, err := d.conn.APIOf(ctx, i.Replicas[at].Node)
	if err == nil {
		err = node.Logs(ctx, i.ID, api.LogOptions{Slot: i.Replicas[at].Slot, Tail: failureLines}, func(l api.LogLine) error {
			e.Text += "\n  | " + l.Text
			return nil
		})
	}
	if err != nil {
		e.Text += fmt.Sprintf("\n  its log cannot be read: %v", err)
	}
	return e.Hint("to see all its output: form logs %s", i.Name)
}

// handleOrphans warns about, or takes down, the instances of services that are no longer in the
// file.
func (d *deployment) handleOrphans(ctx context.Context) (err error) {
	orphans := slices.DeleteFunc(slices.Clone(d.present), func(i projectInstance) bool {
		return slices.Contains(d.project.DeclaredInstances, i.Name) || i.Phase == crdt.PhaseStopped && i.hasData()
	})
	if d.options.removeOrphans {
		d.removed, err = d.app.takeDown(ctx, d.conn, orphans, false)
		return err
	}
	for _, i := range orphans {
		d.app.warnOrphan(i)
	}
	return nil
}
