package runner

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/replicas/jobs/ledger"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/clip"
	"github.com/formthefog/formation/store/run"
)

// worker acts on one job of one instance.
type worker struct {
	*Runner
	instance, job string

	parsed       atomic.Pointer[parsedSchedule]
	waits        atomic.Pointer[string] // why the last step could start no run
	starting     atomic.Value           // the ID of the run in startRun, or ""
	reportedLate time.Time              // used only by visitJobs

	turn        sync.Mutex // held during a step; protects the rest
	situation   string     // at the last exchange
	exchanged   time.Time
	notBefore   time.Time // of the next run, after a withdrawal
	silentSince map[stmt.Key]time.Time
	orphan      string // the active run whose VM is missing, since orphanSince
	orphanSince time.Time
}

func newID() string { return strings.ToLower(rand.Text()[:10]) }

func (w *worker) ledger() ledger.Ledger { return w.readLedger(w.instance, w.job) }

func (w *worker) update(i Instance, change func(ledger.Ledger) ledger.Ledger) error {
	_, err := w.updateLedger(i, w.job, change)
	return err
}

func (w *worker) leads(i Instance) bool {
	_, serves := i.Jobs[w.job]
	return serves && i.Roles.Leader.Node == w.cfg.Self
}

func situationOf(i Instance) string {
	return fmt.Sprint(i.Slots, i.Roles.Leader.Node, i.Roles.Leader.Ready, i.Roles.Leader.StartedAt, i.Roles.Witnesses)
}

func (w *worker) needsStep(i Instance) bool {
	l := w.ledger()
	if w.situation != situationOf(i) || time.Since(w.exchanged) > refresh {
		return true
	}
	if active, ok := l.Active(); ok && (w.leads(i) || active.Node == w.cfg.Self || slices.Contains(i.Slots, active.Slot)) {
		return true
	}
	if !w.leads(i) {
		return false
	}
	due, err := w.findDue(i.Jobs[w.job], l)
	return err == nil && (due.isNew || due.count > 0 && (i.whyPaused() != "" || i.whyUnready() == "" && time.Now().After(w.notBefore)))
}

// step follows the active run to its end, or else starts the next one and follows that.
func (w *worker) step(ctx context.Context, i Instance) {
	err := w.exchange(ctx, i)
	if err == nil {
		w.situation, w.exchanged = situationOf(i), time.Now()
	}
	active, isActive := w.ledger().Active()
	if last, ok := w.ledger().LastEnded(); !isActive && ok && last.State == ledger.Lost && w.followRun(ctx, i, last) {
		return // its VM has moved here late
	}
	if isActive && (w.followRun(ctx, i, active) || !w.giveUpOrphan(ctx, i, active)) || !w.leads(i) {
		return
	}
	var started ledger.Run
	if err == nil {
		started, err = w.startIfDue(ctx, i)
	}
	waits := ""
	if err != nil {
		waits = err.Error()
	}
	w.waits.Store(&waits)
	if started.ID != "" {
		w.followRun(ctx, i, started)
	}
}

// startIfDue returns the run that it has started, if any.
func (w *worker) startIfDue(ctx context.Context, i Instance) (none ledger.Run, _ error) {
	job := i.Jobs[w.job]
	due, err := w.findDue(job, w.ledger())
	switch {
	case err != nil:
		return none, err
	case due.isNew || due.count > 0 && i.whyPaused() != "":
		if err := w.update(i, func(l ledger.Ledger) ledger.Ledger { return l.SkipTo(scheduleID(job), w.cfg.Now()) }); err != nil {
			return none, err
		}
		if err := w.exchange(ctx, i); err != nil {
			return none, err
		}
		due.count = 0
	}
	if i.whyPaused() != "" || i.whyUnready() != "" {
		return none, nil
	}
	// Greet the guest even if nothing is due, so that the owner learns early if it does not answer.
	boot, err := w.greetGuest(ctx, i)
	if err != nil || due.count == 0 {
		return none, err
	}
	return w.startRun(ctx, i, ledger.Run{Boot: boot, Due: due.last.Unix(), Missed: due.count - 1})
}

var errRival = errors.New("another node starts it at the same time")

// startRun tells the witnesses about a run, and then starts it. After an error it has certainly not started.
func (w *worker) startRun(ctx context.Context, i Instance, r ledger.Run) (ledger.Run, error) {
	job := i.Jobs[w.job]
	command, err := jobspec.OpenCommand(i.Spec.ID, job.Command, w.cfg.OpenValue)
	if err != nil {
		return r, err
	}
	r.ID, r.Seq, r.State, r.Started = newID(), w.ledger().NextSeq(), ledger.Running, w.cfg.Now().Unix()
	r.Node, r.Slot, r.Service = w.cfg.Self, i.Roles.Leader.Slot, job.Service
	w.starting.Store(r.ID)
	defer w.starting.Store("")
	err = w.update(i, func(l ledger.Ledger) ledger.Ledger { return l.With(r) })
	if err == nil {
		err = w.exchange(ctx, i)
	}
	l := w.ledger()
	if err == nil {
		if now, _ := l.Find(r.ID); now != r || l.HasRival(r) {
			err = errRival
		}
	}
	if err == nil {
		var answer guestwire.JobAnswer
		answer, err = w.callGuest(ctx, r, guestwire.JobCall{Verb: guestwire.JobStart, Argv: command, Seconds: limitOf(job)})
		if answer.State == guestwire.JobRefused || answer.State == guestwire.JobOtherBoot {
			err = ErrNoVM
		} else if !errors.Is(err, ErrNoVM) { // only the guest can tell, and followRun asks it
			w.reportMissed(i, r)
			return r, nil
		}
	}
	// Two rivals must not try again at the same moment.
	w.notBefore = time.Now().Add(time.Duration(r.ID[0]%4) * tick)
	r.State = ledger.Withdrawn
	w.record(ctx, i, r)
	return ledger.Run{}, err
}

func limitOf(j appspec.Job) uint64 {
	return min(cmp.Or(j.Seconds, run.DefaultJobTimeout), run.MaxJobTimeout)
}

func (w *worker) reportMissed(i Instance, r ledger.Run) {
	if r.Missed == 0 {
		return
	}
	w.mu.Lock()
	w.stats.MissedRuns += r.Missed
	w.mu.Unlock()
	w.cfg.OnEvent(i, r.Slot, KindMissed, fmt.Sprintf("starts the job %s of %s after it has missed %s", w.job, i.Spec.Name, phrase.Count(r.Missed, "run")))
}

// followRun waits for the end of a run, and records it. It returns false if no local guest has the run.
func (w *worker) followRun(ctx context.Context, i Instance, r ledger.Run) bool {
	if !slices.Contains(i.Slots, r.Slot) {
		return false
	}
	answer, err := w.callGuest(ctx, r, guestwire.JobCall{Verb: guestwire.JobPeek})
	if err != nil {
		return false
	}
	if answer.State == guestwire.JobOtherBoot {
		if r.Node == w.cfg.Self && r.State == ledger.Running {
			w.recordLost(ctx, i, r, "its VM has stopped")
		}
		return false
	}
	if w.orphan = ""; r.Node != w.cfg.Self || r.State == ledger.Lost {
		r.Node, r.State, r.Reason, r.Rev = w.cfg.Self, ledger.Running, "", r.Rev+2 // ahead of a node that gives the run up
		w.record(ctx, i, r)
	}
	if answer.State == guestwire.JobRunning {
		if answer, err = w.callGuest(ctx, r, guestwire.JobCall{Verb: guestwire.JobWait}); err != nil {
			w.cfg.Logger.Debug("cannot follow a run", "instance", w.instance, "job", w.job, "err", err)
			return true // the next step looks for it again
		}
	}
	if r = withResult(r, answer); !r.State.IsFinal() {
		return true
	}
	if r.State != ledger.Withdrawn {
		if err := w.saveOutput(w.instance, r.ID, answer); err != nil {
			w.cfg.Logger.Warn("cannot save the output of a run", "instance", w.instance, "job", w.job, "err", err)
		}
	}
	w.record(ctx, i, r)
	return true
}

// withResult returns a run with the end that its guest reports.
func withResult(r ledger.Run, a guestwire.JobAnswer) ledger.Run {
	r.Exit, r.Millis = a.Exit&0xff, min(max(a.Millis, 0), 2*run.MaxJobTimeout*1000)
	switch a.State {
	case guestwire.JobRunning:
	case guestwire.JobRefused:
		r.State = ledger.Withdrawn
	case guestwire.JobTimedOut:
		r.State = ledger.TimedOut
	case guestwire.JobInterrupted:
		r.State = ledger.Interrupted
	case guestwire.JobExited:
		if r.State = ledger.Failed; r.Exit == 0 {
			r.State = ledger.Succeeded
		}
	default:
		reason := guestwire.ClipReason(a.Reason)
		r.State, r.Reason = ledger.Failed, cmp.Or(clip.KeepStart(reason, ledger.MaxReason), "it could not start")
	}
	return r
}

// giveUpOrphan ends a run whose VM has been missing for a while, and reports whether the run is over. After
// a live move, the VM's new node has taken the run over by then.
func (w *worker) giveUpOrphan(ctx context.Context, i Instance, r ledger.Run) bool {
	if now, _ := w.ledger().Find(r.ID); now.State != ledger.Running {
		return true
	}
	isClaimed := slices.ContainsFunc(i.Claims, func(c crdt.Claim) bool { return c.Node == r.Node && c.Slot == r.Slot })
	_, isSilent := w.silentSince[r.Node]
	// A node that answers knows best about its own replica. A silent one may only be restarting its formd.
	isOverdue := isSilent && w.cfg.Now().Unix() > r.Started+int64(limitOf(i.Jobs[w.job]))
	if r.Node != w.cfg.Self && (isClaimed && !isOverdue || !w.leads(i)) {
		w.orphan = ""
		return false
	}
	if w.orphan != r.ID {
		w.orphan, w.orphanSince = r.ID, time.Now()
	}
	if time.Since(w.orphanSince) < patience {
		return false
	}
	w.recordLost(ctx, i, r, "its VM or its node is gone")
	return true
}

func (w *worker) recordLost(ctx context.Context, i Instance, r ledger.Run, why string) {
	r.State, r.Reason, r.Rev = ledger.Lost, why, r.Rev+1
	w.record(ctx, i, r)
}

// record stores a new state of a run, reports a failure, and tells the witnesses.
func (w *worker) record(ctx context.Context, i Instance, r ledger.Run) {
	if now, ok := w.cfg.Find(w.instance); ok { // the run may have taken hours
		i = now
	}
	err := w.update(i, func(l ledger.Ledger) ledger.Ledger {
		l = l.With(r)
		if r.State != ledger.Running && r.State != ledger.Withdrawn {
			return l.Settle(scheduleID(i.Jobs[w.job]), r.Due)
		}
		return l
	})
	if err != nil {
		w.cfg.Logger.Warn("cannot record a run", "instance", w.instance, "job", w.job, "err", err)
	}
	if failure := describeFailure(r); failure != "" {
		w.mu.Lock()
		w.stats.FailedRuns++
		w.mu.Unlock()
		w.cfg.OnEvent(i, r.Slot, KindFailed, fmt.Sprintf("reports that the job %s of %s %s", w.job, i.Spec.Name, failure))
	}
	if w.exchange(ctx, i) != nil {
		w.situation = "" // the next step tries again
	}
}

// describeFailure returns "" unless a run has ended badly.
func describeFailure(r ledger.Run) string {
	switch {
	case r.State == ledger.Failed && r.Reason != "":
		return "could not start: " + r.Reason
	case r.State == ledger.Failed:
		return fmt.Sprintf("has failed with exit code %d", r.Exit)
	case r.State == ledger.TimedOut:
		return "was ended at its time limit"
	case r.State == ledger.Interrupted:
		return "was interrupted, because its VM stopped"
	case r.State == ledger.Lost:
		return "has no result, because " + r.Reason
	}
	return ""
}
