// Package runner runs the scheduled jobs of a node's replicas, and is a witness for those of other nodes.
//
// A run starts at most once, because no node can tell whether a dead one has started it. A lost run raises an
// alert, but a second invoice cannot be recalled. Runs are no statements: a job for every minute would send gossip
// for ever, and a claim ends with a move, just when the next node needs it.
//
// The guest keeps a run, because a command on an exec stream would end with formd, and in a live move. The host
// keeps the time, because a guest would need zone data, and knows no other replica. A confidential guest has no
// jobs, because its host could set its clock.
//
// Guarantees:
//   - A due time has at most one run among nodes that reach a common witness; see package ledger.
//   - A run goes on when formd restarts, and when its VM moves live. A run that has started is never repeated.
//   - Of the due times that pass while no run can start, only the last gets one. It counts the others.
//   - It signs nothing, so the shared state does not change with a run.
//
// Not guaranteed: without voters, each side of a partition runs the job.
package runner

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/ledger"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/schedule"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store/run"
)

// Kinds of events.
const (
	KindFailed = "job-failed"
	KindMissed = "job-missed"
	KindLate   = "job-late"
)

const (
	tick = 2 * time.Second
	// patience is how long a node waits for a silent witness, and for the VM of a run to show up elsewhere.
	patience = 30 * time.Second
	// refresh is the longest time between two exchanges of a ledger.
	refresh   = 5 * time.Minute
	lateAfter = 5 * time.Minute
)

// Config has the parts of the node. All are required.
type Config struct {
	Self stmt.Key
	Dir  string
	// List returns the instances with jobs on which this node has a claim. known is false until the node has
	// synchronised its state.
	List func() (list []Instance, known bool)
	// Find returns any instance with jobs.
	Find func(id string) (Instance, bool)
	// Dial opens a stream to another node's Serve.
	Dial func(ctx context.Context, node stmt.Key) (net.Conn, error)
	// OpenValue opens a job's sealed command.
	OpenValue func(variable.Sealed) (string, error)
	// Exec starts a command in a local replica. It wraps ErrNoVM if it has certainly sent nothing.
	Exec    func(ctx context.Context, instance string, slot int, req guestwire.ExecRequest) (net.Conn, error)
	OnEvent func(i Instance, slot int, kind, text string)
	Now     func() time.Time // the time of day, which may jump
	Logger  *slog.Logger
}

// Runner is safe for concurrent use.
type Runner struct {
	cfg Config

	mu      sync.Mutex
	books   map[string]*book
	workers map[[2]string]*worker // by instance and job
	stats   Stats
	tasks   sync.WaitGroup
}

// Stats are the figures for metrics. The first three count the jobs that this node leads.
type Stats struct {
	Jobs, Failing, Late    int
	FailedRuns, MissedRuns int // since the start
}

// New returns a Runner with the ledgers in Config.Dir.
func New(c Config) (*Runner, error) {
	r := &Runner{cfg: c, books: map[string]*book{}, workers: map[[2]string]*worker{}}
	return r, r.loadBooks()
}

// Run works until ctx ends. The runs in the guests go on.
func (r *Runner) Run(ctx context.Context) error {
	defer r.tasks.Wait()
	var swept time.Time
	for range wakeup.Every(ctx, tick) {
		list, known := r.cfg.List()
		if !known {
			continue
		}
		r.visitJobs(ctx, list)
		if time.Since(swept) > time.Minute {
			r.sweepBooks(list)
			swept = time.Now()
		}
	}
	return nil
}

// visitJobs starts a step for each job that needs one, and reports the late ones.
func (r *Runner) visitJobs(ctx context.Context, list []Instance) {
	var led Stats
	for _, i := range list {
		for _, name := range i.names() {
			w := r.findWorker(i.Spec.ID, name)
			if _, serves := i.Jobs[name]; serves && i.Roles.Leader.Node == r.cfg.Self {
				status := r.describeJob(i, name)
				led.Jobs++
				if status.LateSince != nil {
					led.Late++
					if !w.reportedLate.Equal(*status.LateSince) {
						w.reportedLate = *status.LateSince
						r.cfg.OnEvent(i, i.Roles.Leader.Slot, KindLate, fmt.Sprintf("cannot start the job %s of %s: %s", name, i.Spec.Name, status.Waits))
					}
				} else if status.Problem != "" {
					led.Failing++
				}
			}
			if !w.turn.TryLock() {
				continue
			}
			if !w.needsStep(i) {
				w.turn.Unlock()
				continue
			}
			r.tasks.Go(func() {
				defer panics.Contain(panics.Guest, nil)
				defer w.turn.Unlock()
				w.step(ctx, i)
			})
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stats.Jobs, r.stats.Failing, r.stats.Late = led.Jobs, led.Failing, led.Late
}

// Stats returns the present figures.
func (r *Runner) Stats() Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stats
}

func (r *Runner) findWorker(instance, job string) *worker {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := [2]string{instance, job}
	if r.workers[key] == nil {
		r.workers[key] = &worker{Runner: r, instance: instance, job: job, silentSince: map[stmt.Key]time.Time{}}
	}
	return r.workers[key]
}

// Instance is what a node knows about an instance with jobs. Make it with Describe.
type Instance struct {
	Spec   appspec.Spec
	Jobs   map[string]appspec.Job // of the release that the leader's replica runs
	Roles  world.JobRoles
	Claims []crdt.Claim // of live nodes
	Slots  []int        // whose VMs run on this node

	previous map[string]appspec.Job
	dead     []stmt.Key // have a claim
}

// HasJobs reports whether an instance, or the release that it may return to, has jobs that nodes run.
func HasJobs(s *appspec.Spec) bool {
	_, isTask := guestwire.ParseTask(s.Env)
	return len(s.Jobs)+len(s.Fallback.Jobs) > 0 && !isTask && !s.IsConfidential()
}

// Describe returns an instance as a world has it. slots are those whose VMs run on this node.
func Describe(w world.World, s appspec.Spec, slots []int) Instance {
	i := Instance{Spec: s, Jobs: limitJobs(s.Jobs), Roles: w.JobRoles(&s), Slots: slots}
	for _, c := range w.Claims[s.ID] {
		if _, dead := w.Dead[c.Node]; !dead {
			i.Claims = append(i.Claims, c)
		} else {
			i.dead = append(i.dead, c.Node)
		}
	}
	if before, has := s.Previous(); has {
		leader := i.Roles.Leader
		i.previous = limitJobs(before.Jobs)
		if leader.WhyUndone(&s) != "" || leader.Pack == before.Pack && leader.Pack != s.Pack {
			i.Jobs = i.previous
		}
	}
	return i
}

// withLostRuns shows the runs of dead nodes as lost. Only a leader records that, and a replica may wait for its node.
func (i Instance) withLostRuns(l ledger.Ledger) ledger.Ledger {
	for _, r := range l.Runs {
		if r.State == ledger.Running && slices.Contains(i.dead, r.Node) {
			r.State, r.Reason, r.Rev = ledger.Lost, "its node does not answer", r.Rev+1
			l = l.With(r)
		}
	}
	return l
}

// limitJobs bounds the work that a spec can cause. It allows more than form does, because two devices may add jobs at once.
func limitJobs(all map[string]appspec.Job) map[string]appspec.Job {
	out := map[string]appspec.Job{}
	for _, name := range slices.Sorted(maps.Keys(all))[:min(len(all), 2*run.MaxJobs)] {
		out[name] = all[name]
	}
	return out
}

// names returns the jobs of both releases.
func (i Instance) names() []string {
	all := slices.AppendSeq(slices.Collect(maps.Keys(limitJobs(i.Spec.Jobs))), maps.Keys(i.previous))
	slices.Sort(all)
	return slices.Compact(all)
}

func scheduleID(j appspec.Job) string { return fmt.Sprintf("%d %s %s", j.Added, j.Zone, j.Cron) }

// scheduleIDs returns a job's schedules in both releases.
func (i Instance) scheduleIDs(job string) []string {
	return []string{scheduleID(i.Spec.Jobs[job]), scheduleID(i.previous[job])}
}

// whyPaused is empty unless the owner wants no runs now. Due times then pass without being missed.
func (i Instance) whyPaused() string {
	switch s := i.Spec; {
	case s.Phase == appspec.PhaseStopped || s.Replicas == 0:
		return "the instance is stopped"
	case len(s.HeldFor) > 0:
		return "the instance is held until its secrets are set"
	case s.JobsPaused:
		return pausedByOwner
	}
	return ""
}

const pausedByOwner = "the jobs are paused"

// whyUnready is empty if the leader's replica can run a job.
func (i Instance) whyUnready() string {
	switch {
	case !i.Roles.Leader.Ready:
		return "no replica is ready"
	case i.Spec.Env[guestwire.VolumesVariable] == guestwire.VolumesAwaited: // under any other restore, a ready replica has data
		return "a restore has not finished"
	}
	return ""
}

// dueTimes are the due times of a job that have had no run.
type dueTimes struct {
	first, last time.Time
	count       int
	next        time.Time
	isNew       bool // see ledger.Ledger.From
}

// findDue reads a job's schedule. The error means that this version cannot read it.
func (w *worker) findDue(j appspec.Job, l ledger.Ledger) (d dueTimes, err error) {
	s, err := w.parseSchedule(j)
	if err != nil {
		return d, err
	}
	now := w.cfg.Now()
	from, ok := l.From(scheduleID(j), now)
	d.isNew, d.first = !ok, s.Next(from)
	if d.next = d.first; !d.first.IsZero() && !d.first.After(now) {
		d.last, d.count = s.Between(from, now)
		d.next = s.Next(now)
	}
	return d, nil
}

type parsedSchedule struct {
	id       string
	schedule *schedule.Schedule
	err      error
}

func (w *worker) parseSchedule(j appspec.Job) (*schedule.Schedule, error) {
	p := w.parsed.Load()
	if p == nil || p.id != scheduleID(j) {
		p = &parsedSchedule{id: scheduleID(j)}
		p.schedule, p.err = schedule.Parse(j.Cron, j.Zone)
		w.parsed.Store(p)
	}
	return p.schedule, p.err
}
