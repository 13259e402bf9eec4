package runner

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/ledger"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// Report implements api.Jobs.
func (r *Runner) Report(_ context.Context, instance string) (api.JobReport, error) {
	out := api.JobReport{Jobs: []api.JobStatus{}, Runs: []api.JobRun{}}
	i, ok := r.cfg.Find(instance)
	if !ok {
		return out, nil
	}
	out.Leader = i.Roles.Leader.Node
	for _, job := range api.JobsOf(i.Jobs) {
		status := r.describeJob(i, job.Name)
		status.Job = job
		out.Jobs = append(out.Jobs, status)
		for _, run := range i.withLostRuns(r.readLedger(instance, job.Name)).Runs {
			if run.State != ledger.Withdrawn {
				out.Runs = append(out.Runs, describeRun(job.Name, run))
			}
		}
	}
	slices.SortStableFunc(out.Runs, func(a, b api.JobRun) int { return a.Started.Compare(b.Started) })
	return out, nil
}

// describeJob fills all of a status but its Job.
func (r *Runner) describeJob(i Instance, name string) (s api.JobStatus) {
	w := r.findWorker(i.Spec.ID, name)
	l := i.withLostRuns(w.ledger())
	if last, ok := l.LastEnded(); ok {
		if s.Problem = describeFailure(last); s.Problem == "" && last.Missed > 0 {
			s.Problem = "has missed " + phrase.Count(last.Missed, "run") + " before its last one"
		}
	}
	due, err := w.findDue(i.Jobs[name], l)
	if err != nil {
		return api.JobStatus{Waits: err.Error(), Problem: "has a schedule that its node cannot read: " + err.Error()}
	}
	if s.Waits = i.whyPaused(); s.Waits != "" {
		return s
	}
	if !due.next.IsZero() {
		s.Next = new(due.next.UTC())
	}
	s.Waits = i.whyUnready()
	if _, isActive := l.Active(); isActive && due.count > 0 {
		s.Waits = cmp.Or(s.Waits, "its previous run goes on")
	} else if waits := w.waits.Load(); waits != nil && w.leads(i) && !isActive {
		s.Waits = cmp.Or(s.Waits, *waits)
	}
	if due.count > 0 && s.Waits != "" && r.cfg.Now().Sub(due.first) >= lateAfter {
		s.LateSince, s.Problem = new(due.first.UTC()), "is late by "+phrase.Count(due.count, "run")+": "+s.Waits
	}
	return s
}

func describeRun(job string, r ledger.Run) api.JobRun {
	out := api.JobRun{
		ID: r.ID, Job: job, State: string(r.State), Started: time.Unix(r.Started, 0).UTC(), Seconds: float64(r.Millis) / 1000,
		Reason: r.Reason, Missed: r.Missed, Slot: r.Slot, Node: r.Node,
	}
	if r.Due != 0 {
		out.Due = new(time.Unix(r.Due, 0).UTC())
	}
	if r.State.IsFinal() && r.Reason == "" {
		out.ExitCode = &r.Exit
	}
	return out
}

// Start implements api.Jobs. The next step follows the run.
func (r *Runner) Start(ctx context.Context, instance, job string) (api.JobRun, error) {
	for began := time.Now(); ; {
		run, err := r.tryStart(ctx, instance, job)
		if _, isFinal := errors.AsType[*api.Problem](err); err == nil || isFinal {
			return run, err
		}
		mayPass := errors.Is(err, errAwaitsWitness) || errors.Is(err, errRival) || errors.Is(err, errBusy) || errors.Is(err, ErrNoVM)
		if !mayPass || time.Since(began) > patience+2*exchangeTimeout || !wakeup.Sleep(ctx, tick/4) {
			return run, api.Problemf(api.ExitUnreachable, "the job %s was not started: %v", job, err)
		}
	}
}

var errBusy = errors.New("its node is busy with it")

func (r *Runner) tryStart(ctx context.Context, instance, job string) (none api.JobRun, _ error) {
	i, _ := r.cfg.Find(instance)
	if _, ok := i.Jobs[job]; !ok {
		return none, api.Problemf(api.ExitNotFound, "the instance has no job %.80q", job)
	}
	why := i.whyPaused()
	if why == pausedByOwner || why == "" {
		why = i.whyUnready()
	}
	w := r.findWorker(instance, job)
	if why == "" && !w.leads(i) {
		why = "another node runs its jobs now; try again"
	}
	if active, ok := w.ledger().Active(); ok {
		return none, api.Problemf(api.ExitFailed, "the job %s was not started, because its run %s goes on", job, active.ID).
			WithHint("to see its output: form jobs logs " + i.Spec.Name + " " + active.ID)
	}
	if why != "" {
		return none, api.Problemf(api.ExitUnreachable, "the job %s was not started: %s", job, why).WithHint("form status " + i.Spec.Name)
	}
	if !w.turn.TryLock() {
		return none, errBusy
	}
	defer w.turn.Unlock()
	if err := w.exchange(ctx, i); err != nil {
		return none, err
	}
	boot, err := w.greetGuest(ctx, i)
	if err != nil {
		return none, err
	}
	run, err := w.startRun(ctx, i, ledger.Run{Boot: boot})
	return describeRun(job, run), err
}

// Output implements api.Jobs.
func (r *Runner) Output(ctx context.Context, instance, id string) (api.JobOutput, error) {
	i, _ := r.cfg.Find(instance)
	for _, job := range i.names() {
		run, ok := r.readLedger(instance, job).Find(id)
		if !ok {
			continue
		}
		out, err := r.loadOutput(instance, run.ID)
		if !errors.Is(err, fs.ErrNotExist) {
			return out, err
		}
		// To ask about a run that has yet to start would cancel it.
		if w := r.findWorker(instance, job); w.starting.Load() == run.ID {
			return api.JobOutput{}, nil
		} else if answer, err := w.callGuest(ctx, run, guestwire.JobCall{Verb: guestwire.JobPeek}); err == nil && answer.State != guestwire.JobOtherBoot {
			return api.JobOutput{Output: answer.Output, Dropped: max(answer.Dropped, 0)}, nil
		}
	}
	return api.JobOutput{}, api.Problemf(api.ExitNotFound, "the node has no output of the run %.40q; a run that loses its VM loses its output too", id)
}
