package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/swarm"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
)

// followShipment waits for the replicas with --wait, and otherwise warns about any shortage.
func (a *app) followShipment(ctx context.Context, t shipment, o shipOptions) error {
	if o.wait != "" {
		return a.waitWithin(ctx, t.conn, t.inst, t.pack.String(), o.wait == waitAll, o.deadline)
	}
	return a.warnShortage(ctx, t.conn, t.inst)
}

// errOvertaken means that the owner has shipped something else in the meantime.
var errOvertaken = errors.New("another release has replaced this one")

// releaseFailure is the status of a release that the nodes tried and could not run.
type releaseFailure string

func (f releaseFailure) Error() string { return string(f) }

// warnShortage prints why an instance has fewer running replicas than desired.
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

// serveUntilStored serves the pack until enough nodes have it and k has delivered the secrets, or
// until the release fails or is replaced. After limit it only warns, because the instance is
// shipped.
func (a *app) serveUntilStored(ctx context.Context, c *swarm.Conn, id cid.Cid, inst string, k *secretDelivery, limit time.Duration) error {
	task := a.p.Start("waiting for peers to store the pack")
	defer task.Done()
	hctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var h api.Holders // the last successful reply; the call that times out returns none
	err := poll(hctx, func() (bool, error) {
		now, err := c.API().Holders(hctx, id.String())
		if err != nil {
			return false, err
		}
		h = now
		task.Title(fmt.Sprintf("%d of %d peers have the pack", len(h.Nodes), h.Wanted))
		i, err := c.API().Instance(hctx, inst)
		if err != nil {
			return false, err
		}
		given, err := k.update(hctx, i)
		if err != nil {
			return false, err
		}
		// h is computed from the claims, so it is too low while slots may still be claimed.
		settled := i.Status != api.StatusPending || countClaimedSlots(i) >= i.Desired.Replicas
		enough := settled && given && len(h.Nodes) >= h.Wanted
		return enough || i.Status == api.StatusFailure || i.Pack != id.String(), nil
	})
	task.Done()
	switch {
	case err != nil && (ctx.Err() != nil || hctx.Err() == nil):
		return err
	case h.Wanted > 0 && len(h.Nodes) >= h.Wanted && k.isPending():
		a.p.Note("%s the pack", peersHoldText(len(h.Nodes)))
	case h.Wanted > 0 && len(h.Nodes) >= h.Wanted:
		a.p.Note("%s the pack; the swarm no longer needs the copy that form has", peersHoldText(len(h.Nodes)))
	case h.Wanted == 0 && err == nil:
		a.p.Note("no peer needs the pack, so there is nothing to wait for")
	case h.Wanted == 0:
		a.p.Warn("no node has claimed a replica yet\nhint: to see why: form manage explain %s", inst)
	default:
		a.p.Warn("%s the pack, but the target is %d; if all copies are lost, no new replica can start\nhint: ship again when more nodes are up, or wait longer with --hold 30m", peersHoldText(len(h.Nodes)), h.Wanted)
	}
	if k.isPending() {
		a.p.Warn("no node has received the secrets yet, and the instance cannot start without them\nhint: once nodes have claimed its replicas: form secret sync %s", inst)
	}
	return nil
}

func peersHoldText(n int) string {
	if n == 1 {
		return "1 peer has"
	}
	return fmt.Sprintf("%d peers have", n)
}

func countClaimedSlots(i api.Instance) int {
	slots := map[int]bool{}
	for _, r := range i.Replicas {
		slots[r.Slot] = true
	}
	return len(slots)
}

// waitUntilReady waits until an instance is ready with a pack. With all, it waits for every
// replica.
func (a *app) waitUntilReady(ctx context.Context, c *swarm.Conn, inst, pack string, all bool) error {
	return a.waitWithin(ctx, c, inst, pack, all, nil)
}

// waitWithin is waitUntilReady with a deadline for each replica, which may be nil.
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
		progress.report(i)
		if i.Pack != pack {
			// The node that received the release knows it, but shortly afterwards another peer may
			// still report the previous one.
			if seen || time.Since(judge.begun) > propagationGrace {
				return false, usererr.Errorf(api.ExitFailed, "%w: %s runs %s", errOvertaken, i.Name, i.Pack).
					Hint("to check that release: form status %s", i.Name)
			}
			return false, nil
		}
		seen = true
		if err := deadline.check(i, time.Now()); err != nil {
			return false, err
		}
		if i.Status == api.StatusPending {
			if _, err := a.resyncSecrets(ctx, c, i, i.Reason); err != nil {
				return false, err
			}
		}
		// SUCCESS refers to the current spec, but replicas of an older one may still be ready
		// during the rollout, so count only those of this pack.
		need := 1
		if all && i.Spec.Partition != crdt.PartitionFence { // a fenced instance runs one replica
			need = i.Desired.Replicas
		}
		return judge.hasFailed(i, pack, time.Now()) || i.Status == api.StatusSuccess && countReadySlots(i, pack) >= need, nil
	})
	task.Done()
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		follow := "to follow it: form status --watch"
		if all { // --watch would not wait for every replica
			follow = "to check each replica: form manage inspect"
		}
		return usererr.Errorf(api.ExitTimeout, "timed out: %s", progress.line).
			Hint("the rollout continues without form; %s %s", follow, inst).
			Hint("to see why: form manage explain %s", inst)
	}
	if err != nil {
		return err
	}
	if i.Status == api.StatusFailure {
		e := usererr.Errorf(api.ExitFailed, "%w", releaseFailure(statusText(i)))
		if hasLog(i) {
			e.Hint("to see its output: form logs %s", i.Name)
		}
		return e.Hint("to see why: form manage explain %s", i.Name)
	}
	if i.Reason != "" {
		a.p.Warn("%s: %s", i.Name, i.Reason)
	}
	return nil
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

// countReadySlots counts the slots with a ready replica of this pack.
func countReadySlots(i api.Instance, pack string) int {
	var slots []int
	for _, r := range i.Replicas {
		if r.Ready && r.Pack == pack && !slices.Contains(slots, r.Slot) {
			slots = append(slots, r.Slot)
		}
	}
	return len(slots)
}
