package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/app/logs"
	"github.com/formthefog/formation/cmd/internal/owner/app/sites"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/project/compose"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

const (
	// readyGrace is how long a running app may take to become ready, in addition to the time that
	// its health check allows.
	readyGrace   = 5 * time.Minute
	failureLines = 15 // log lines shown for a failed service
)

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
		p.started = p.started || r.Ready || r.Phase == string(crdt.ClaimUnhealthy) || r.Code == codes.Checking
		p.ready = p.ready || r.Ready && i.Status == api.StatusSuccess
		if !r.Ready && r.Code.IsCrash() {
			p.crash = r.Reason
		}
		working = working || appinfo.ReplicaRank(r) < appinfo.NotRunning && r.Code != codes.Completed
	}
	p.completed = p.ready && !working
	return p
}

// toldCrashes has the crashes of a service that its progress has shown. Their texts cannot be compared,
// because they quote the app's output.
type toldCrashes map[codes.Code]bool

// isRepeated reports whether a service's status is a kind of crash that was shown before, and notes it.
func (t toldCrashes) isRepeated(i api.Instance) bool {
	if i.Status == api.StatusSuccess || !i.Code.IsCrash() {
		return false
	}
	repeated := t[i.Code]
	t[i.Code] = true
	return repeated
}

// readyTimeout returns how long the service may run without becoming ready.
func (s *service) readyTimeout() time.Duration {
	limit := readyGrace + time.Duration(s.plan.Root.Run.StartPeriod)*time.Second
	if h := s.plan.Root.Run.Health; h != nil {
		limit += time.Duration(int64(h.Retries)*h.Interval) * time.Millisecond
	}
	for _, m := range s.plan.Root.Run.Services { // they may start one after the other
		limit += readyGrace + time.Duration(m.Run.StartPeriod)*time.Second
		if h := m.Run.Health; h != nil {
			limit += time.Duration(int64(h.Retries)*h.Interval) * time.Millisecond
		}
	}
	return limit * time.Duration(s.Replicas)
}

// awaitService follows a service until it is ready, or a job until it has completed.
func (d *Plan) awaitService(ctx context.Context, s *service) error {
	pack := s.plan.Pack.String()
	_, hasDeadline := ctx.Deadline()
	var keeper *await.SecretDelivery
	if s.plan.HasSecrets() {
		keeper = await.NewSecretDelivery(d.client)
	}
	var startedAt time.Time
	firstCrash, told := "", toldCrashes{}
	// The states of all services appear as lines, also on a terminal.
	report := await.NewReporter(progress.WithObserver(ctx, func(e progress.Event) {
		if e.Type == progress.TypeState {
			progress.Note(ctx, e.Kind, "%s", e.Text)
		}
	}), d.client, "waiting")
	defer report.Done()
	last, err := await.Until(ctx, d.client, s.id, func(w *client.Waiting, i api.Instance) (bool, error) {
		if i.Expired {
			return false, usererr.Errorf(api.ExitFailed, "%s is stopped", i.Name).Hint("%s", client.StartRemedy(i))
		}
		if i.Pack != pack || i.Desired.Phase == string(appspec.PhaseStopped) {
			return false, usererr.Errorf(api.ExitFailed, "another command has changed %s in the meantime", i.Name).Hint("{form status %s}", i.Name)
		}
		delivered, err := keeper.Update(ctx, i)
		if err != nil {
			return false, err
		}
		if err := await.ResyncSecrets(ctx, d.client, i); err != nil {
			return false, err
		}
		if !told.isRepeated(i) {
			report.Report(ctx, i)
		}
		p := readServiceProgress(i)
		if p.started && startedAt.IsZero() {
			startedAt = time.Now()
			close(s.started)
		}
		firstCrash = cmp.Or(firstCrash, p.crash)
		switch {
		case i.Status == api.StatusFailure && i.Code == codes.Undone:
			e := usererr.Errorf(api.ExitFailed, "%s", i.Reason).Hint("%s", d.client.LogHint(i))
			e.Hints = append(e.Hints, keyholder.Hints(ctx, d.client, i)...)
			return false, await.ExplainUndo(e, i, s.plan.Shipped())
		case p.crash != "" && s.Restart == guestwire.RestartNever:
			return false, d.describeFailure(ctx, i, p.crash).Hint("run {form up} to try again")
		case p.completed || p.ready && !s.Job:
			if firstCrash != "" {
				progress.Warn(ctx, KindCrash, "%s failed at first and was restarted, so its set-up may be incomplete: %s\nhint: %s",
					s.Name, firstCrash, d.client.LogHint(i))
			}
			if err := sites.Announce(ctx, d.client, i); err != nil {
				progress.Warn(ctx, KindService, "could not read the public URLs of %s: %v", s.Name, err)
			}
			if s.Public && len(i.Public) == 0 {
				progress.Warn(ctx, KindService, "no ingress node serves %s yet\nhint: {form urls %s}", s.Name, i.Name)
			}
			return true, nil
		case delivered && d.mayLeave(s, p):
			return true, nil
		case i.Code == codes.OverQuota && w.HasFailed(i):
			return false, usererr.Errorf(api.ExitFailed, "%s", i.Reason).Hint("%s", edit.QuotaRemedy)
		case w.HasFailed(i):
			return false, d.describeFailure(ctx, i, i.Reason).Hint("the swarm keeps trying; to stop it: {form stop %s}", i.Name)
		case p.started && !s.Job && !hasDeadline && !appinfo.IsOnTrial(i) && w.Passed(startedAt, s.readyTimeout()):
			return false, d.describeFailure(ctx, i, fmt.Sprintf("not ready after %s: %s", s.readyTimeout(), i.Reason)).
				Hint("to wait longer: --timeout 1h").Hint(noWaitHint)
		}
		return false, nil
	})
	d.client.WarnKilled(ctx, last)
	return err
}

// describeFailure adds the end of an instance's log to the reason for its failure.
func (d *Plan) describeFailure(ctx context.Context, i api.Instance, reason string) *usererr.Error {
	e := usererr.Errorf(api.ExitFailed, "%s", reason).Hint("to see its placement: {form explain %s}", i.Name)
	if i.HasCode(codes.OutOfMemory) || i.HasCode(codes.NoMemory) {
		e.Hint("mem_limit sets the memory of a service; without it, a service reserves 256 MiB and may use 1 GiB")
	}
	if !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return !r.Ready && r.Live != "dead" }) {
		return e
	} else if d.client.LacksLog(i) {
		return e.Hint("%s", d.client.LogHint(i))
	}
	lines, err := logs.OfFailure(ctx, d.client, i, failureLines)
	for _, l := range lines {
		e.Text += "\n  | " + l.Text
	}
	if err != nil {
		e.Text += fmt.Sprintf("\n  its log cannot be read: %v", err)
	}
	return e.Hint("to see all its output: {form logs %s}", i.Name)
}

const (
	noWaitHint = "if a service becomes ready only after a later step, do not wait for it: {form up -d --no-wait}"
	// noWaitOfferDelay keeps the offer out of a form up that has nothing to wait for.
	noWaitOfferDelay = 3 * time.Second
)

// mayLeave reports whether a request with NoWait has waited enough for a service that is not ready.
// As in docker compose up -d, the conditions of depends_on still hold.
func (d *Plan) mayLeave(s *service, p serviceProgress) bool {
	for _, other := range d.services {
		for _, dep := range other.DependsOn {
			if dep.Service == s.Name && other.Replicas > 0 && (dep.Condition != compose.Started || !p.started) {
				return false
			}
		}
	}
	return d.request.NoWait
}

// offerNoWait names --no-wait after a while, unless stop is called first.
func (d *Plan) offerNoWait(ctx context.Context) (stop func()) {
	if d.request.NoWait {
		return func() {}
	}
	done := make(chan struct{})
	timer := time.AfterFunc(noWaitOfferDelay, func() {
		defer close(done)
		progress.Note(ctx, KindService, "waiting until the services are ready; {form up -d --no-wait} returns without waiting")
	})
	return func() {
		if !timer.Stop() {
			<-done
		}
	}
}

func (d *Plan) explainTimeout(err error) error {
	if d.request.NoWait || !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	e := usererr.Errorf(api.ExitTimeout, "timed out").Hint(client.TimeoutHint).Hint(noWaitHint)
	e.Err = err
	return e
}

// retryPause is the time after which Watch tries again to read the services.
const retryPause = time.Second

// Watch returns nil once all services are stopped or deleted. Until then, it encrypts their secrets
// for replicas that have moved, and outlasts errors of the connection.
func Watch(ctx context.Context, c *client.Client, services []Running) error {
	warned := false
	return c.Watch(ctx, "", func(w *client.Waiting) (bool, error) {
		running := false
		var failure error
		for _, s := range services {
			i, err := c.API().Instance(ctx, s.ID)
			if api.ExitCode(err) == api.ExitNotFound {
				if err = c.ConfirmGone(ctx, s.ID, nil); err == nil {
					continue
				}
			}
			running = running || i.Desired.Phase != string(appspec.PhaseStopped)
			if err == nil {
				err = await.ResyncSecrets(ctx, c, i)
			}
			failure = cmp.Or(err, failure)
		}
		if failure != nil && running && ctx.Err() == nil {
			w.Passed(time.Now(), retryPause)
			if !warned {
				progress.Warn(ctx, KindService, "%v; form keeps trying", failure)
			}
		}
		warned = failure != nil
		return !running, nil
	})
}
