package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/internal/confidential/custody"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
)

// Keys tells who has the key of a confidential instance.
type Keys struct {
	Given            int  // guests that have got it from this Client
	Keepers, Holders int  // the key keepers on nodes that answer, and those of them that have the key
	IsSpread         bool // the instance no longer needs its owner
}

// lacksKey reports whether a replica is about to need the key for a spec of this generation, or already waits for it.
func lacksKey(r api.Replica, generation uint64) bool {
	needsNone := []codes.Code{codes.AwaitsData, codes.Held, codes.AwaitsLease, codes.AwaitsRollout, codes.SwitchedOff, codes.ChangeRefused, codes.Undone}
	switch {
	case !holdsSlot(r) || slices.Contains(needsNone, r.Code):
		return false
	case r.Generation < generation || r.Code == codes.AwaitsKey || r.Code == codes.OlderDisk:
		return true
	}
	return !r.Ready && r.Code != codes.Checking && !slices.Contains([]crdt.ClaimPhase{crdt.ClaimRunning, crdt.ClaimUnhealthy, crdt.ClaimStopped}, crdt.ClaimPhase(r.Phase))
}

// SpreadKey answers the guests of a confidential instance until its replicas and key keepers have the key, so that
// the owner may go offline. After limit it only warns. It does nothing for an ordinary instance.
func (c *Client) SpreadKey(ctx context.Context, id string, limit time.Duration) (keys Keys, err error) {
	if c.knownGrant(id) == nil {
		return keys, nil
	}
	spec, err := c.VerifiedSpec(ctx, id)
	if err != nil || spec.Phase == crdt.PhaseStopped || spec.Replicas == 0 {
		return keys, err
	}
	step := progress.Start(ctx, KindConfidential, "waiting until the guests of "+spec.Name+" have its key")
	defer step.Done()
	until := time.Now().Add(limit)
	holding, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	var mostlyAt time.Time // since when only a minority of the key keepers lacks the key
	hasEnded := false
	err = c.Watch(holding, id, func(w *Waiting) (bool, error) {
		w.checkAgainAt(time.Now().Add(keyPause))
		i, err := c.API().Instance(holding, id)
		if err != nil {
			return false, err
		}
		c.recallCrash(holding, i)
		round, err := c.answerKeys(holding, i)
		if err = cmp.Or(err, c.checkConfidentialReplicas(i)); err != nil {
			return false, err
		}
		keys.Keepers, keys.Holders = len(round.keepers), len(round.holders)
		step.Title(fmt.Sprintf("%d of %d key keepers have the key of %s", keys.Holders, keys.Keepers, spec.Name))
		isSettled := i.Generation >= spec.Generation && (i.Status != api.StatusPending || countClaimedSlots(i) >= countWantedSlots(i))
		replicasHaveIt := isSettled && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return lacksKey(r, spec.Generation) })
		if replicasHaveIt && c.mayFill(i) && c.requireMarkedData(holding, i, round.reports) {
			spec, err = c.VerifiedSpec(holding, id)
			return false, err
		}
		if !replicasHaveIt || 2*keys.Holders <= keys.Keepers {
			mostlyAt = time.Time{}
		} else if mostlyAt.IsZero() {
			mostlyAt = time.Now()
		}
		keys.IsSpread = !mostlyAt.IsZero() && (keys.Holders == keys.Keepers && round.waiting == 0 || w.Passed(mostlyAt, keeperPatience))
		// The caller reports a failure. An instance that is held or stopped may have no guests.
		hasEnded = round.waiting == 0 && !i.HasCode(codes.OlderDisk) && !i.HasCode(codes.AwaitsKey) && (w.HasFailed(i) || i.Desired.Phase == string(crdt.PhaseStopped) ||
			replicasHaveIt && keys.Keepers == 0 && (i.HasCode(codes.Held) || i.HasCode(codes.AwaitsData)))
		return keys.IsSpread || hasEnded, nil
	})
	step.Done()
	h := c.holderOf(id)
	h.mu.Lock()
	keys.Given = h.given
	h.mu.Unlock()
	if err != nil && (ctx.Err() != nil || holding.Err() == nil) {
		return keys, err
	}
	if err != nil { // the time is over
		keys = c.countHolders(ctx, spec, keys)
	}
	if err := c.awaitTrial(ctx, id, until); err != nil {
		return keys, err
	}
	switch {
	case keys.IsSpread:
		progress.Note(ctx, KindConfidential, "the replicas of %s and %d of %d key keepers have its key, so this machine may go offline", spec.Name, keys.Holders, keys.Keepers)
	case !hasEnded:
		progress.Warn(ctx, KindConfidential, "form stops waiting, although not all guests of %s have its key (%d of %d key keepers do); a replica may not start without you\n"+
			"hint: once its VMs have booted, with the owner's key: form secret sync %[1]s", spec.Name, keys.Holders, keys.Keepers)
	}
	return keys, nil
}

// countHolders asks the nodes which guests have the key. A claim does not tell that while its guest boots.
func (c *Client) countHolders(ctx context.Context, spec crdt.Spec, keys Keys) Keys {
	ctx, cancel := context.WithTimeout(ctx, 2*SurveyTimeout)
	defer cancel()
	i, err := c.API().Instance(ctx, spec.ID)
	if err != nil || countClaimedSlots(i) < countWantedSlots(i) {
		return keys
	}
	keys.Keepers, keys.Holders = 0, 0
	for node, r := range c.askForKeyRequests(ctx, i.ID, liveHosts(i), SurveyTimeout) {
		if slices.Contains(r.Keepers, node) {
			keys.Keepers++
		}
		if slices.Contains(r.Holders, node) {
			keys.Holders++
		}
	}
	keys.IsSpread = 2*keys.Holders > keys.Keepers && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return lacksKey(r, spec.Generation) && !c.bootsWithKey(ctx, spec, r)
	})
	return keys
}

func (c *Client) bootsWithKey(ctx context.Context, spec crdt.Spec, r api.Replica) bool {
	if r.Generation < spec.Generation || r.Code == codes.AwaitsKey || r.Code == codes.OlderDisk || r.Code == codes.Stopping {
		return false
	}
	node, err := c.APIOf(ctx, r.Node)
	if err != nil {
		return false
	}
	unlocked, _ := node.Evidence(ctx, spec.ID) // an error means no
	return slices.ContainsFunc(unlocked, func(e custody.Request) bool {
		return e.Evidence.Launch.Slot == r.Slot && e.Evidence.Launch.Root == spec.Pack
	})
}

// SyncKey is SpreadKey for an owner who asks for it, so it fails if the key has not spread.
func (c *Client) SyncKey(ctx context.Context, i api.Instance) (Keys, error) {
	if err := cmp.Or(c.RequireOwner(i), c.requireGrantKey(ctx, i.ID, "giving out its key")); err != nil {
		return Keys{}, err
	}
	if i.Desired.Phase == string(crdt.PhaseStopped) || i.Desired.Replicas == 0 {
		return Keys{}, usererr.Errorf(api.ExitFailed, "%s is stopped, so no guest needs its key", i.Name).Hint("form manage start %s", i.Name)
	}
	limit := DefaultHold
	if deadline, has := ctx.Deadline(); has {
		limit = time.Until(deadline)
	}
	keys, err := c.SpreadKey(ctx, i.ID, limit)
	if err == nil && !keys.IsSpread {
		err = usererr.Errorf(api.ExitFailed, "not all guests of %s have its key", i.Name).Hint("to see why: form status %s", i.Name)
	}
	return keys, err
}
