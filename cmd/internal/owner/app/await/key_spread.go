package await

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/keyholder"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/codes"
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
	case !appinfo.HoldsSlot(r) || slices.Contains(needsNone, r.Code):
		return false
	case r.Generation < generation || r.Code == codes.AwaitsKey || r.Code == codes.OlderDisk:
		return true
	}
	hasBooted := slices.Contains([]crdt.ClaimPhase{crdt.ClaimRunning, crdt.ClaimUnhealthy, crdt.ClaimStopped}, crdt.ClaimPhase(r.Phase))
	return !r.Ready && r.Code != codes.Checking && !hasBooted
}

// SpreadKey answers the guests of a confidential instance until its replicas and key keepers have the key, so that
// the owner may go offline. After limit it only warns. It does nothing for an ordinary instance.
func SpreadKey(ctx context.Context, c *client.Client, id string, limit time.Duration) (keys Keys, err error) {
	if c.KnownGrant(id) == nil {
		return keys, nil
	}
	spec, err := c.VerifiedSpec(ctx, id)
	if err != nil || spec.Phase == appspec.PhaseStopped || spec.Replicas == 0 {
		return keys, err
	}
	step := progress.Start(ctx, client.KindConfidential, "waiting until the guests of "+spec.Name+" have its key")
	defer step.Done()
	until := time.Now().Add(limit)
	holding, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	var mostlyAt time.Time // since when only a minority of the key keepers lacks the key
	hasEnded := false
	err = c.WatchOnAnyNode(holding, id, func(w *client.Waiting) (bool, error) {
		w.CheckAgainAt(time.Now().Add(keyholder.RoundPause))
		i, err := c.API().Instance(holding, id)
		if err != nil {
			return false, err
		}
		guests.RecallCrash(holding, c, i)
		round, err := keyholder.Answer(holding, c, i)
		if err = cmp.Or(err, keyholder.CheckReplicas(c, i)); err != nil {
			return false, err
		}
		keys.Keepers, keys.Holders = len(round.Keepers), len(round.Holders)
		step.Title(fmt.Sprintf("%d of %d key keepers have the key of %s", keys.Holders, keys.Keepers, spec.Name))
		isSettled := i.Generation >= spec.Generation && (i.Status != api.StatusPending || appinfo.CountClaimedSlots(i) >= appinfo.CountWantedSlots(i))
		replicasHaveIt := isSettled && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool { return lacksKey(r, spec.Generation) })
		if replicasHaveIt && keyholder.MayFill(c, i) {
			if isSigned, err := keyholder.RequireMarkedData(holding, c, i, round.Reports); err != nil {
				return false, err
			} else if isSigned {
				spec, err = c.VerifiedSpec(holding, id)
				return false, err
			}
		}
		if !replicasHaveIt || 2*keys.Holders <= keys.Keepers {
			mostlyAt = time.Time{}
		} else if mostlyAt.IsZero() {
			mostlyAt = time.Now()
		}
		keys.IsSpread = !mostlyAt.IsZero() && (keys.Holders == keys.Keepers && round.Waiting == 0 || w.Passed(mostlyAt, keyholder.KeeperPatience))
		// The caller reports a failure. An instance that is held or stopped may have no guests.
		isAnswered := round.Waiting == 0 && !i.HasCode(codes.OlderDisk) && !i.HasCode(codes.AwaitsKey)
		isHeld := replicasHaveIt && keys.Keepers == 0 && (i.HasCode(codes.Held) || i.HasCode(codes.AwaitsData))
		hasEnded = isAnswered && (w.HasFailed(i) || i.Desired.Phase == string(appspec.PhaseStopped) || isHeld)
		return keys.IsSpread || hasEnded, nil
	})
	step.Done()
	keys.Given = keyholder.CountGiven(c, id)
	if err != nil && (ctx.Err() != nil || holding.Err() == nil) {
		return keys, err
	}
	if err != nil { // the time is over
		keys = countHolders(ctx, c, spec, keys)
	}
	if err := awaitTrial(ctx, c, id, until); err != nil {
		return keys, err
	}
	switch {
	case keys.IsSpread:
		progress.Note(ctx, client.KindConfidential, "the replicas of %s and %d of %d key keepers have its key, so this machine may go offline",
			spec.Name, keys.Holders, keys.Keepers)
	case !hasEnded:
		progress.Warn(ctx, client.KindConfidential,
			"form stops waiting, although not all guests of %s have its key (%d of %d key keepers do); a replica may not start without you\n"+
				"hint: once its VMs have booted, with the owner's key: {form secret sync %[1]s}", spec.Name, keys.Holders, keys.Keepers)
	}
	return keys, nil
}

// countHolders asks the nodes which guests have the key. A claim does not tell that while its guest boots.
func countHolders(ctx context.Context, c *client.Client, spec appspec.Spec, keys Keys) Keys {
	ctx, cancel := context.WithTimeout(ctx, 2*client.SurveyTimeout)
	defer cancel()
	i, err := c.API().Instance(ctx, spec.ID)
	if err != nil || appinfo.CountClaimedSlots(i) < appinfo.CountWantedSlots(i) {
		return keys
	}
	keys.Keepers, keys.Holders = 0, 0
	for node, r := range keyholder.AskForRequests(ctx, c, i.ID, appinfo.LiveHosts(i), client.SurveyTimeout) {
		if slices.Contains(r.Keepers, node) {
			keys.Keepers++
		}
		if slices.Contains(r.Holders, node) {
			keys.Holders++
		}
	}
	keys.IsSpread = 2*keys.Holders > keys.Keepers && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return lacksKey(r, spec.Generation) && !bootsWithKey(ctx, c, spec, r)
	})
	return keys
}

func bootsWithKey(ctx context.Context, c *client.Client, spec appspec.Spec, r api.Replica) bool {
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
func SyncKey(ctx context.Context, c *client.Client, i api.Instance) (Keys, error) {
	if err := cmp.Or(c.RequireOwner(i), c.RequireGrantKey(ctx, i.ID, "giving out its key")); err != nil {
		return Keys{}, err
	}
	if i.Desired.Phase == string(appspec.PhaseStopped) || i.Desired.Replicas == 0 {
		return Keys{}, usererr.Errorf(api.ExitFailed, "%s is stopped, so no guest needs its key", i.Name).Hint("{form start %s}", i.Name)
	}
	limit := DefaultHold
	if deadline, has := ctx.Deadline(); has {
		limit = time.Until(deadline)
	}
	keys, err := SpreadKey(ctx, c, i.ID, limit)
	if err == nil && !keys.IsSpread {
		err = usererr.Errorf(api.ExitFailed, "not all guests of %s have its key", i.Name).Hint("to see why: {form status %s}", i.Name)
	}
	return keys, err
}

// awaitTrial waits until the nodes have judged a confidential release that has changed secrets, and withdraws the
// former ones if it has passed. After until, it only warns.
func awaitTrial(ctx context.Context, c *client.Client, id string, until time.Time) error {
	if !edit.KeepsFormerSecrets(c, id) {
		return nil
	}
	spec := c.KnownSpec(id)
	step := progress.Start(ctx, client.KindConfidential, "waiting until the release of "+spec.Name+" is ready, to withdraw its former secrets")
	defer step.Done()
	waiting, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	isJudged := false
	err := c.WatchOnAnyNode(waiting, id, func(w *client.Waiting) (bool, error) {
		i, err := c.API().Instance(waiting, id)
		if err != nil {
			return false, err
		}
		guests.RecallCrash(waiting, c, i)
		isSigned, err := edit.WithdrawFormerSecrets(ctx, c, i)
		isJudged = isSigned || appinfo.WhyUndone(i) != "" || !edit.KeepsFormerSecrets(c, id)
		return isJudged || w.HasFailed(i) || i.Desired.Phase == string(appspec.PhaseStopped), cmp.Or(err, keyholder.Serve(waiting, c, w, i))
	})
	step.Done()
	if err != nil && (ctx.Err() != nil || waiting.Err() == nil) {
		return err
	}
	if !isJudged {
		progress.Warn(ctx, client.KindConfidential, "the release of %s is not ready yet, so its hosts can still start the previous one with the former secrets\n"+
			"hint: once it is ready, withdraw them: {form secret sync %[1]s}", spec.Name)
	}
	return nil
}
