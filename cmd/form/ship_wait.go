package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/form/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/crdt"
)

// follow stays for the replicas if it is asked to, else says what is missing.
func (a *app) follow(ctx context.Context, t shipped, o shipOptions) error {
	if o.wait != "" {
		return a.waitWithin(ctx, t.conn, t.inst, t.pack.String(), o.wait == waitAll, o.deadline)
	}
	return a.warnShortage(ctx, t.conn, t.inst)
}

// errOvertaken: its owner has shipped something else meanwhile.
var errOvertaken = errors.New("another release has taken the place of this one")

// releaseFailure is the status of a release that the nodes have tried, and that does not run.
type releaseFailure string

func (f releaseFailure) Error() string { return string(f) }

// warnShortage says why an instance does not get all that was asked for.
func (a *app) warnShortage(ctx context.Context, c *swarm.Conn, inst string) error {
	i, err := c.API().Instance(ctx, inst)
	switch {
	case err != nil:
		return err
	case i.Status == api.StatusFailure:
		a.p.Warn("%s: %s", i.Name, statusText(i))
	case i.Status == api.StatusSuccess && i.Reason != "":
		a.p.Warn("%s: %s", i.Name, i.Reason)
	}
	return nil
}

// stayUntilHeld serves the pack until as many nodes hold it as should, or
// nobody is going to run it, and until k has given its secrets to whoever runs it.
// What is missing after limit is a warning: the instance is shipped.
func (a *app) stayUntilHeld(ctx context.Context, c *swarm.Conn, id cid.Cid, inst string, k *secretKeeper, limit time.Duration) error {
	task := a.p.Start("waiting for peers to hold the pack")
	defer task.Done()
	hctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var h api.Holders // the latest answer: the call that the limit cuts off gives none
	err := poll(hctx, func() (bool, error) {
		now, err := c.API().Holders(hctx, id.String())
		if err != nil {
			return false, err
		}
		h = now
		task.Title(fmt.Sprintf("%d of %d peers hold the pack", len(h.Nodes), h.Wanted))
		i, err := c.API().Instance(hctx, inst)
		if err != nil {
			return false, err
		}
		given, err := k.look(hctx, i)
		if err != nil {
			return false, err
		}
		// The figures follow from the claims: while slots are free, and may be
		// taken, they say too little.
		settled := i.Status != api.StatusPending || claimedSlots(i) >= i.Desired.Replicas
		enough := settled && given && len(h.Nodes) >= h.Wanted
		return enough || i.Status == api.StatusFailure || i.Pack != id.String(), nil
	})
	task.Done()
	switch {
	case err != nil && (ctx.Err() != nil || hctx.Err() == nil):
		return err
	case h.Wanted > 0 && len(h.Nodes) >= h.Wanted && k.missing():
		a.p.Note("%s the pack", hold(len(h.Nodes)))
	case h.Wanted > 0 && len(h.Nodes) >= h.Wanted:
		a.p.Note("%s the pack: nothing here is needed any more", hold(len(h.Nodes)))
	case h.Wanted == 0 && err == nil:
		a.p.Note("no peer is to hold the pack: there is nothing to stay for")
	case h.Wanted == 0:
		a.p.Warn("no peer has taken a replica yet\nhint: why: form manage explain %s", inst)
	default:
		a.p.Warn("%s the pack, and %d should; if they go away, no new replica can start\nhint: ship again when more nodes are there, or stay longer: --hold 30m", hold(len(h.Nodes)), h.Wanted)
	}
	if k.missing() {
		a.p.Warn("no node has been given its secrets yet, and none starts it without them\nhint: when nodes have taken its replicas: form secret sync %s", inst)
	}
	return nil
}

func hold(n int) string {
	if n == 1 {
		return "1 peer holds"
	}
	return fmt.Sprintf("%d peers hold", n)
}

// claimedSlots counts the slots that some node has taken.
func claimedSlots(i api.Instance) int {
	slots := map[int]bool{}
	for _, r := range i.Replicas {
		slots[r.Slot] = true
	}
	return len(slots)
}

// waitFor follows an instance until it is ready with a pack.
func (a *app) waitFor(ctx context.Context, c *swarm.Conn, inst, pack string, all bool) error {
	return a.waitWithin(ctx, c, inst, pack, all, nil)
}

// waitWithin is waitFor with a deadline for each replica; nil: there is none.
func (a *app) waitWithin(ctx context.Context, c *swarm.Conn, inst, pack string, all bool, deadline *readyDeadline) error {
	task := a.p.Start("waiting")
	defer task.Done()
	var i api.Instance
	progress := progressReporter{a: a, task: task}
	seen := false
	judge := failureJudge{begun: time.Now()}
	err := poll(ctx, func() (bool, error) {
		var err error
		if i, err = c.API().Instance(ctx, inst); err != nil {
			return false, err
		}
		progress.tell(i)
		if i.Pack != pack {
			// The asked node has this release since it was signed; shortly after that
			// another peer may still know the one before.
			if seen || time.Since(judge.begun) > settleTime {
				return false, cli.Errorf(api.ExitFailed, "%w: %s runs %s", errOvertaken, i.Name, i.Pack).
					Hint("how that one does: form status %s", i.Name)
			}
			return false, nil
		}
		seen = true
		if err := deadline.check(i, time.Now()); err != nil {
			return false, err
		}
		if i.Status == api.StatusPending {
			if _, err := a.healSecrets(ctx, c, i, i.Reason); err != nil {
				return false, err
			}
		}
		// SUCCESS is about the spec as it is now: replicas of an older one may
		// still be ready while the change is rolled out.
		need := 1
		if all && i.Spec.Partition != crdt.PartitionFence { // of which one runs
			need = i.Desired.Replicas
		}
		return judge.failed(i, pack, time.Now()) || i.Status == api.StatusSuccess && readySlots(i, pack) >= need, nil
	})
	task.Done()
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return cli.Errorf(api.ExitTimeout, "timed out: %s", progress.line).
			Hint("it goes on without form: form manage get status --watch %s", inst).
			Hint("why: form manage explain %s", inst)
	}
	if err != nil {
		return err
	}
	if i.Status == api.StatusFailure {
		return cli.Errorf(api.ExitFailed, "%w", releaseFailure(statusText(i))).
			Hint("what it printed: form logs %s", i.Name).Hint("why: form manage explain %s", i.Name)
	}
	if i.Reason != "" {
		a.p.Warn("%s: %s", i.Name, i.Reason)
	}
	return nil
}

// settleTime is how long another release may be shown after this one was signed.
const settleTime = 15 * time.Second

// olderFor is how long a node may take to begin with a new release: a failure that
// lasts longer is one, whichever release it is of.
const olderFor = time.Minute

// restartFor is how long a program may fail and be started again before the wait for
// it ends: many exit until the database that they need answers. A guest is not ready
// for a minute after a start that failed; the rest is for the news of it.
const restartFor = 80 * time.Second

// failureJudge tells a failure that lasts from one that may pass by itself.
type failureJudge struct {
	begun   time.Time // when the release was shipped
	failing time.Time // since when the instance has failed without a break; zero: it does not fail
}

// failed says at now whether the release has failed for good.
func (j *failureJudge) failed(i api.Instance, pack string, now time.Time) bool {
	if i.Status != api.StatusFailure {
		j.failing = time.Time{}
		return false
	}
	if j.failing.IsZero() {
		j.failing = now
	}
	restarts := slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Phase == string(crdt.ClaimUnhealthy) && r.Live != "dead"
	})
	mayPass := olderFails(i, pack) && now.Sub(j.begun) < olderFor || restarts && now.Sub(j.failing) < restartFor
	return !mayPass
}

// olderFails says whether the failure may be that of the release before: daemons
// of the first version judge an instance by it, and do not tell of which generation
// a replica is.
func olderFails(i api.Instance, pack string) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Generation == 0 && r.Pack != "" && r.Pack != pack && !r.Ready && r.Live != "dead"
	})
}

// readySlots counts the slots with a ready replica of this pack.
func readySlots(i api.Instance, pack string) int {
	var slots []int
	for _, r := range i.Replicas {
		if r.Ready && r.Pack == pack && !slices.Contains(slots, r.Slot) {
			slots = append(slots, r.Slot)
		}
	}
	return len(slots)
}
