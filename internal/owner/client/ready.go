package client

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// ErrOvertaken means that the owner has shipped something else in the meantime.
var ErrOvertaken = errors.New("another release has replaced this one")

// ReleaseFailure is the status of a release that the nodes tried and could not run.
type ReleaseFailure string

func (f ReleaseFailure) Error() string { return string(f) }

// WarnShortage prints why an instance has fewer running replicas than desired.
func (c *Client) WarnShortage(ctx context.Context, inst string) error {
	i, err := c.Wait(ctx, inst, func(w *Waiting, i api.Instance) (bool, error) { return !w.mayBeMended(i), nil })
	switch {
	case err != nil:
		return err
	case i.Status == api.StatusFailure:
		progress.Warn(ctx, KindShortage, "%s: %s", i.Name, StatusText(c.WithGuestReasons(ctx, i)))
	case i.Status == api.StatusSuccess && i.Reason != "":
		progress.Warn(ctx, KindShortage, "%s: %s", i.Name, i.Reason)
	}
	return nil
}

// Ready says what WaitReady waits for.
type Ready struct {
	Pack string // the release; the wait fails with ErrOvertaken if another replaces it
	All  bool   // every replica must be ready, not just one
	// Within fails the release if a VM runs for so long without becoming ready; 0 means no limit.
	// Nodes report such a replica as launching for ever.
	Within time.Duration
	// AnyRelease says that the change was no release. The wait then succeeds with whichever release serves.
	AnyRelease bool
	// Shipped is the plan of the release, or nil. After an undo, the wait then restores the domains that the ship removed.
	Shipped *ShipPlan
}

// WaitReady waits until an instance is ready. If the release fails, the error wraps a
// ReleaseFailure. Replicas that wait for their secrets get them.
func (c *Client) WaitReady(ctx context.Context, inst string, want Ready) error {
	report := c.NewReporter(ctx, "waiting")
	defer report.Done()
	seen, deadline := false, readyDeadline{limit: want.Within}
	crash := ""
	i, err := c.Wait(ctx, inst, func(w *Waiting, i api.Instance) (bool, error) {
		report.Report(ctx, i)
		if i.Pack != want.Pack {
			// The node that received the release knows it, but shortly afterwards another peer may
			// still report the previous one.
			if seen || w.Passed(w.Begun, propagationGrace) {
				return false, usererr.Errorf(api.ExitFailed, "%w: %s runs %s", ErrOvertaken, i.Name, i.Pack).
					Hint("to check that release: form status %s", i.Name)
			}
			return false, nil
		}
		seen, crash = true, c.recallCrash(ctx, i)
		if err := deadline.check(i, time.Now()); err != nil {
			return false, err
		}
		for _, since := range deadline.seen {
			w.checkAgainAt(since.Add(deadline.limit))
		}
		if len(i.Spec.HeldFor) > 0 && i.HasCode(codes.Held) { // only the owner can end this wait
			return false, usererr.Errorf(api.ExitFailed, "%w", codes.Held.Wrap(errors.New(StatusText(i)))).Hint("to set a secret: form secret set %s KEY", i.Name)
		}
		if i.Code == codes.SwitchedOff && (want.All || CountReadySlots(i, want.Pack) == 0) { // likewise
			return false, usererr.Errorf(api.ExitFailed, "%s is not ready: %w", i.Name, i.Code.Wrap(errors.New(i.Reason)))
		}
		if i.Status == api.StatusPending {
			if _, err := c.ResyncSecrets(ctx, i); err != nil {
				return false, err
			}
		}
		// SUCCESS refers to the current spec, but replicas of an older one may still be ready
		// during the rollout, so count only those of this pack.
		need := 1
		if want.All && i.Spec.Partition != crdt.PartitionFence { // a fenced instance runs one replica
			need = i.Desired.Replicas
		}
		return w.HasFailed(i) || isInCrashLoop(i) || i.Status == api.StatusSuccess && CountReadySlots(i, want.Pack) >= need, nil
	})
	report.Done()
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		follow := "to follow it: form status --watch"
		if want.All { // --watch would not wait for every replica
			follow = "to check each replica: form manage inspect"
		}
		return usererr.Errorf(api.ExitTimeout, "timed out: %s", report.line).
			Hint("the rollout continues without form; %s %s", follow, inst).
			Hint("to see why: form manage explain %s", inst)
	}
	if err != nil {
		return err
	}
	c.WarnKilled(ctx, i)
	if want.AnyRelease && servesPrevious(i) {
		progress.Note(ctx, KindShip, "%s runs its previous release, because the latest one was undone\nhint: %s", i.Name, keepPreviousRemedy(i))
		return nil
	}
	if i.Status == api.StatusFailure {
		if i.Code == codes.Undone && crash != "" {
			i.Reason += "; " + crash
		}
		e := usererr.Errorf(api.ExitFailed, "%w", ReleaseFailure(StatusText(c.WithGuestReasons(ctx, i))))
		hints, err := c.RefusalHints(ctx, i)
		if err != nil {
			progress.Warn(ctx, KindHosts, "%v", err)
		}
		if e.Hints = slices.Concat(hints, FetchHints(i), c.ConfidentialHints(ctx, i)); HasLog(i) || i.Code == codes.Undone || i.Code == codes.OverQuota {
			e.Hint("%s", c.notReadyHint(i))
		}
		ReviveDomainsForOlderNodes(ctx, c, i, want.Shipped)
		if i.Code == codes.Undone && c.LacksLog(i) {
			return ExplainUndo(e, i, want.Shipped)
		} else if i.Code == codes.Undone {
			return ExplainUndo(e, i, want.Shipped).Hint("to keep a failed release running for debugging, ship it with --no-rollback")
		}
		return e.Hint("to see why: form manage explain %s", i.Name)
	}
	if c.keepsFormerSecrets(i.ID) {
		if isSigned, err := c.withdrawFormerSecrets(ctx, i); err != nil {
			return err
		} else if isSigned {
			return c.WaitReady(ctx, inst, want) // until the nodes have that change
		}
	}
	if c.mayFill(i) && c.requireMarkedData(ctx, i, c.askForKeyRequests(ctx, i.ID, liveHosts(i), BriefSurveyTimeout)) {
		return c.WaitReady(ctx, inst, want) // until the nodes have that change
	}
	if i.Reason != "" {
		progress.Warn(ctx, KindShortage, "%s: %s", i.Name, i.Reason)
	}
	return nil
}

// isInCrashLoop reports whether an instance has failed because its app ends at every start.
func isInCrashLoop(i api.Instance) bool {
	return i.Status == api.StatusFailure && slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.CrashLoop && r.Generation >= i.Generation && r.Live != "dead"
	})
}

// propagationGrace is how long a peer may still report the previous release after a new one is
// signed.
const propagationGrace = 15 * time.Second

// oldReleaseGrace is how long a node may take to start a new release. A failure after that counts,
// whichever release it belongs to.
const oldReleaseGrace = time.Minute

// restartGrace is how long an app may keep failing and restarting before form stops waiting: many
// apps exit until their database answers. A guest is not ready for a minute after a failed start,
// and the rest is time for its report to arrive.
const restartGrace = 80 * time.Second

// failureJudge distinguishes a lasting failure from one that may be temporary.
type failureJudge struct {
	begun   time.Time // when the release was shipped
	failing time.Time // start of the current failure; zero if the instance is not failing
}

// hasFailed reports whether the release has failed permanently.
func (j *failureJudge) hasFailed(i api.Instance, pack string, now time.Time) bool {
	if i.Status != api.StatusFailure || i.Code != codes.Undone && IsOnTrial(i) {
		j.failing = time.Time{}
		return false
	}
	if i.Code == codes.Undone {
		return true
	}
	if j.failing.IsZero() {
		j.failing = now
	}
	restarts := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Phase == string(crdt.ClaimUnhealthy) && r.Live != "dead"
	})
	mayPass := mayBeOldFailure(i, pack) && now.Sub(j.begun) < oldReleaseGrace || restarts && now.Sub(j.failing) < restartGrace
	return !mayPass
}

// mayBeOldFailure reports whether the failure may belong to the previous release. The first version
// of formd reports such failures, and omits a replica's generation.
func mayBeOldFailure(i api.Instance, pack string) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Generation == 0 && r.Pack != "" && r.Pack != pack && !r.Ready && r.Live != "dead"
	})
}

// measurement matches figures that differ with each health check.
var measurement = regexp.MustCompile(`\d+(\.\d+)? ?(ms|s|MiB|GiB)\b`)

func (c *Client) progressLine(ctx context.Context, i api.Instance) string {
	line := fmt.Sprintf("%s: %s, %s ready", i.Name, i.Status, ReadinessText(i))
	if i.Reason != "" {
		return line + " (" + i.Reason + ")" // the reason names the first replica that is not ready
	}
	for _, r := range i.Replicas {
		if !r.Ready && r.Phase != "stopped" {
			line += fmt.Sprintf("; replica %d is %s on %s", r.Slot, r.Phase, c.NodeName(ctx, r.Node))
		}
	}
	return line
}

// readyDeadline implements Ready.Within.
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
		if starting[r.Slot] = since; now.Sub(since) > d.limit {
			return ReleaseFailure(fmt.Sprintf("replica %d is not ready after %s (--ready-within sets this limit): %s", r.Slot, d.limit, i.Reason))
		}
	}
	d.seen = starting
	return nil
}

// ReadyLimit suggests a value for Ready.Within: three times the longest last start-up time of an
// instance's replicas, and at least two minutes.
func ReadyLimit(i api.Instance) time.Duration {
	limit := 2 * time.Minute
	for _, r := range i.Replicas {
		if r.StartedAt != nil && r.ReadyAt != nil {
			limit = max(limit, 3*r.ReadyAt.Sub(*r.StartedAt))
		}
	}
	return limit
}

// Reporter is a step that tells the states of instances during a wait.
type Reporter struct {
	*progress.Step
	c    *Client
	line string            // the latest
	told map[string]string // by instance: the latest line, without measurements
}

// NewReporter starts a step. The caller must call Done.
func (c *Client) NewReporter(ctx context.Context, title string) *Reporter {
	return &Reporter{Step: progress.Start(ctx, KindWait, title), c: c, told: map[string]string{}}
}

// Report tells an instance's state. It is news only if more than a measurement has changed.
func (r *Reporter) Report(ctx context.Context, i api.Instance) {
	r.line = r.c.progressLine(ctx, i)
	if news := measurement.ReplaceAllString(r.line, ""); news != r.told[i.ID] {
		r.told[i.ID] = news
		r.State(r.line)
	} else {
		r.Title(r.line)
	}
}
