package await

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/codes"
)

// ErrOvertaken means that the owner has shipped something else in the meantime.
var ErrOvertaken = errors.New("another release has replaced this one")

// ReleaseFailure is the status of a release that the nodes tried and could not run.
type ReleaseFailure string

func (f ReleaseFailure) Error() string { return string(f) }

// WarnShortage prints why an instance has fewer running replicas than desired.
func WarnShortage(ctx context.Context, c *client.Client, inst string) error {
	i, err := Until(ctx, c, inst, func(w *client.Waiting, i api.Instance) (bool, error) { return !w.MayBeMended(i), nil })
	switch {
	case err != nil:
		return err
	case i.Status == api.StatusFailure:
		progress.Warn(ctx, client.KindShortage, "%s: %s", i.Name, advice.FromSentence(c.StatusText(guests.WithReasons(ctx, c, i))))
	case i.Status == api.StatusSuccess && i.Reason != "":
		progress.Warn(ctx, client.KindShortage, "%s: %s", i.Name, advice.FromSentence(i.Reason))
	}
	return nil
}

// Release says what Ready waits for.
type Release struct {
	Pack string // the release; the wait fails with ErrOvertaken if another replaces it
	All  bool   // every replica must be ready, not just one
	// AtLeast replicas must be ready. Unlike All, that also ends if some replicas have no node.
	AtLeast int
	// Within fails the release if a VM runs for so long without becoming ready; 0 means no limit.
	// Nodes report such a replica as launching for ever.
	Within time.Duration
	// Patience ends the wait with api.ExitTimeout if a VM runs for so long without becoming ready, and no node will
	// undo its release. It has no effect if it is 0, or if the context has a deadline.
	Patience time.Duration
	// AnyRelease says that the change was no release. The wait then succeeds with whichever release serves.
	AnyRelease bool
	// Shipped may be nil. It lets the wait explain an undo.
	Shipped *Shipped
}

// Shipped is what a wait must know of a ship if the nodes undo its release.
type Shipped struct {
	After        appspec.Spec
	ReplacesDisk bool
	ReadyWithin  time.Duration // as the owner has set it, or 0
	StartPeriod  time.Duration // that the pack asks for
}

// Ready waits until an instance is ready. If the release fails, the error wraps a
// ReleaseFailure. Replicas that wait for their secrets get them.
func Ready(ctx context.Context, c *client.Client, inst string, want Release) error {
	if want.Shipped != nil && want.Shipped.After.Phase == appspec.PhaseStopped { // an update has kept it stopped
		i, err := c.API().Instance(ctx, inst)
		if err == nil {
			warnStopped(ctx, i)
		}
		return err
	}
	report := NewReporter(ctx, c, "waiting")
	defer report.Done()
	seen, deadline := false, readyDeadline{limit: want.Within}
	crash, starts := "", newStartWatch(ctx, want.Patience)
	i, err := Until(ctx, c, inst, func(w *client.Waiting, i api.Instance) (done bool, _ error) {
		defer func() { report.reportCheck(ctx, i, done) }()
		if i.Pack != want.Pack {
			// The node that received the release knows it, but shortly afterwards another peer may
			// still report the previous one.
			if seen || w.Passed(w.Begun, client.PropagationGrace) {
				return false, usererr.Errorf(api.ExitFailed, "%w: %s runs %s", ErrOvertaken, i.Name, i.Pack).
					Hint("to check that release: {form status %s}", i.Name)
			}
			return false, nil
		}
		seen, crash = true, guests.RecallCrash(ctx, c, i)
		if err := deadline.check(i, time.Now()); err != nil {
			return false, err
		}
		if err := starts.check(w, i); err != nil {
			return false, err
		}
		for _, since := range deadline.seen {
			w.CheckAgainAt(since.Add(deadline.limit))
		}
		if len(i.Spec.HeldFor) > 0 && i.HasCode(codes.Held) { // only the owner can end this wait
			return false, usererr.Errorf(api.ExitFailed, "%w", codes.Held.Wrap(errors.New(c.StatusText(i)))).Hint("to set a secret: {form secret set %s KEY}", i.Name)
		}
		if i.Code == codes.SwitchedOff && (want.All || appinfo.CountReadySlots(i, want.Pack) < max(1, want.AtLeast)) { // likewise
			return false, usererr.Errorf(api.ExitFailed, "%s is not ready: %w", i.Name, i.Code.Wrap(errors.New(i.Reason)))
		}
		if i.Code == codes.Stopped && w.Passed(w.Begun, client.PropagationGrace) { // likewise
			return false, usererr.Errorf(api.ExitFailed, "%s is stopped", i.Name).Hint("%s", client.StartRemedy(i))
		}
		if i.Status == api.StatusPending {
			if err := ResyncSecrets(ctx, c, i); err != nil {
				return false, err
			}
		}
		// SUCCESS refers to the current spec, but replicas of an older one may still be ready
		// during the rollout, so count only those of this pack.
		need := 1
		if i.Spec.Partition != appspec.PartitionFence { // a fenced instance runs one replica
			need = max(1, min(want.AtLeast, i.Desired.Replicas))
			if want.All {
				need = i.Desired.Replicas
			}
		}
		serves := i.Status == api.StatusSuccess && appinfo.CountReadySlots(i, want.Pack) >= need && !IsResuming(i) && !hasSurplus(i)
		return w.HasFailed(i) || appinfo.IsInCrashLoop(i) || serves, nil
	})
	report.Done()
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		follow := advice.Textf("to follow it: {form status --watch %s}", inst)
		if want.All { // --watch would not wait for every replica
			follow = advice.Textf("to check each replica: {form inspect %s}", inst)
		}
		return usererr.Errorf(api.ExitTimeout, "timed out: %s", report.line).
			Hint("the rollout continues without form; %s", follow).
			Hint("to see why: {form explain %s}", inst)
	}
	if err != nil {
		return err
	}
	c.WarnKilled(ctx, i)
	if want.AnyRelease && appinfo.ServesPrevious(i) {
		progress.Note(ctx, client.KindShip, "%s runs its previous release, because the latest one was undone\nhint: %s", i.Name, status.KeepPreviousRemedy(i))
		return nil
	}
	if i.Status == api.StatusFailure {
		if i.Code == codes.Undone && crash != "" {
			i.Reason += "; " + crash
		}
		e := usererr.Errorf(api.ExitFailed, "%w", ReleaseFailure(c.StatusText(guests.WithReasons(ctx, c, i))))
		hints, err := hosting.RefusalHints(ctx, c, i)
		if err != nil {
			progress.Warn(ctx, client.KindHosts, "%v", err)
		}
		e.Hints = slices.Concat(hints, packs.FetchHints(i), keyholder.Hints(ctx, c, i))
		if appinfo.HasLog(i) || i.Code == codes.Undone || i.Code == codes.OverQuota {
			e.Hint("%s", status.NotReadyHint(c, i))
		}
		if i.Code == codes.Undone && (c.LacksLog(i) || appinfo.IsUndoneForConflict(i)) {
			return ExplainUndo(e, i, want.Shipped)
		} else if i.Code == codes.Undone {
			return ExplainUndo(e, i, want.Shipped).Hint("to keep a failed release running for debugging, ship it with --no-rollback")
		}
		if i.Code == codes.NoNode || i.Code == codes.NoMemory {
			e.Hint("it starts as soon as a node can run it; %s", status.RoomRemedy(i))
		}
		return e.Hint("to see why: {form explain %s}", i.Name)
	}
	if edit.KeepsFormerSecrets(c, i.ID) {
		if isSigned, err := edit.WithdrawFormerSecrets(ctx, c, i); err != nil {
			return err
		} else if isSigned {
			return Ready(ctx, c, inst, want) // until the nodes have that change
		}
	}
	if keyholder.MayFill(c, i) {
		reports := keyholder.AskForRequests(ctx, c, i.ID, appinfo.LiveHosts(i), client.BriefSurveyTimeout)
		if isSigned, err := keyholder.RequireMarkedData(ctx, c, i, reports); err != nil {
			return err
		} else if isSigned {
			return Ready(ctx, c, inst, want) // until the nodes have that change
		}
	}
	if i.Reason != "" {
		progress.Warn(ctx, client.KindShortage, "%s: %s", i.Name, advice.FromSentence(i.Reason))
	}
	return nil
}

// IsResuming reports whether a replica still sleeps, although its pause has ended.
func IsResuming(i api.Instance) bool {
	return !i.Spec.Paused && i.Spec.Sleep == 0 && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Asleep })
}

// measurement matches figures that differ with each health check.
var measurement = regexp.MustCompile(`\d+(\.\d+)? ?(ms|s|MiB|GiB)\b`)

func countLine(i api.Instance) string {
	return fmt.Sprintf("%s: %s, %s ready", i.Name, i.Status, appinfo.ReadinessText(i))
}

func progressLine(ctx context.Context, c *client.Client, i api.Instance) string {
	line := countLine(i)
	if i.Reason != "" {
		ready, wanted := appinfo.Readiness(i)
		sameCount := fmt.Sprintf("%d of %d replicas ready: ", ready, wanted)
		return line + " (" + strings.TrimPrefix(i.Reason, sameCount) + ")" // the reason names the first replica that is not ready
	}
	for _, r := range i.Replicas {
		if !r.Ready && r.Phase != "stopped" {
			line += fmt.Sprintf("; replica %d is %s on %s", r.Slot, r.Phase, c.NodeName(ctx, r.Node))
		}
	}
	return line
}

// readyDeadline implements Release.Within.
type readyDeadline struct {
	limit time.Duration
	seen  map[int]time.Time // by slot: when the VM was first seen running but not ready
}

// check returns a ReleaseFailure once a replica of the instance's pack is late, by the local clock.
func (d *readyDeadline) check(i api.Instance, now time.Time) error {
	if d.limit == 0 {
		return nil
	}
	starting := map[int]time.Time{}
	for _, r := range i.Replicas {
		if r.Pack != i.Pack || r.Ready || r.StartedAt == nil || r.Live == "dead" {
			continue
		}
		since, known := d.seen[r.Slot]
		if !known {
			since = now
		}
		starting[r.Slot] = since
		if now.Sub(since) > d.limit {
			return ReleaseFailure(fmt.Sprintf("replica %d is not ready after %s (--ready-within sets this limit): %s", r.Slot, d.limit, i.Reason))
		}
	}
	d.seen = starting
	return nil
}

// Reporter is a step that tells the states of instances during a wait.
type Reporter struct {
	*progress.Step
	c    *client.Client
	line string            // the latest
	told map[string]string // by instance: the latest line, without measurements
}

// NewReporter starts a step. The caller must call Done.
func NewReporter(ctx context.Context, c *client.Client, title string) *Reporter {
	return &Reporter{Step: progress.Start(ctx, client.KindWait, title), c: c, told: map[string]string{}}
}

// Report tells an instance's state. It is news only if more than a measurement has changed.
func (r *Reporter) Report(ctx context.Context, i api.Instance) {
	r.line = progressLine(ctx, r.c, i)
	if news := measurement.ReplaceAllString(r.line, ""); news != r.told[i.ID] {
		r.told[i.ID] = news
		r.State(r.line)
	} else {
		r.Title(r.line)
	}
}

// reportCheck is Report for a wait whose caller tells the reason itself once the wait is done.
func (r *Reporter) reportCheck(ctx context.Context, i api.Instance, done bool) {
	if done && i.Reason != "" {
		r.State(countLine(i))
	} else {
		r.Report(ctx, i)
	}
}

// ExplainUndo adds to the error about a failed release what has happened to its instance. shipped may be nil.
func ExplainUndo(e *usererr.Error, i api.Instance, shipped *Shipped) *usererr.Error {
	if slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Ready && r.Undone != "" }) {
		e.Text += "\nthe previous release serves"
	} else if status.PreviousFails(i) {
		e.Text += "\nthe previous release does not start either, so the app is down"
	}
	if shipped != nil && shipped.ReplacesDisk && appinfo.IsUndoneEverywhere(i) {
		e.Text += "\nthe nodes have returned to the previous disks, so no disk needs a restore"
	}
	isConflict := appinfo.IsUndoneForConflict(i)
	if isConflict { // the app has not started, so its log and its time do not matter
		e.Hints = nil
	}
	if hasRun := !isConflict || len(i.Replicas) > 1; hasRun && (appinfo.HasVolumes(i) || appinfo.HasData(i) && (shipped == nil || !shipped.ReplacesDisk)) {
		e.Text += "\nits data was not rolled back, so it has whatever the failed release wrote"
	}
	e.Hints = append(e.Hints, status.UndoRemedies(i)...)
	return e
}

// hasSurplus reports whether a replica still serves, although the owner has asked for fewer.
func hasSurplus(i api.Instance) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return r.Slot >= i.Desired.Replicas && r.Ready && r.Live != "dead" })
}
