package vmhost

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
)

// reconcileStep takes one step towards the desired state. retry > 0 is the deadline for the next.
func (w *worker) reconcileStep(ctx context.Context) (gone bool, retry time.Duration, err error) {
	defer w.returnDisks(ctx)
	for {
		w.noticeMovedDisks()
		gone, retry, err = w.stepWithDisks(ctx)
		if refusal, ok := errors.AsType[diskRefusal](err); ok {
			return false, w.showRefusal(refusal), refusal.unexpected()
		}
		if !errors.Is(err, errDisksMoved) {
			return gone, retry, err
		}
	}
}

// stepWithDisks calls borrowDisks before it changes or starts the disks, and returns its errors.
func (w *worker) stepWithDisks(ctx context.Context) (gone bool, retry time.Duration, err error) {
	want, listed, known := w.m.desiredVM(w.id)
	if w.isNext() {
		want, listed, known = w.m.desiredNext(w)
	}
	w.drainTime = 0
	if !known {
		return false, 0, nil
	}
	if !listed && w.isNext() {
		err := w.clearRunDir(ctx, releaseGivenUp)
		return err == nil, w.m.cfg.Backoff, err
	}
	if !listed {
		if w.have != nil && !w.have.VM.Leased && !w.m.isDiscarded(w.id, w.owner) { // other replicas take its place
			w.drainTime = drainWithHeir
		}
		hasLeft, err := w.leaveNode(ctx)
		return hasLeft, w.m.cfg.Backoff, err
	}
	if wait := time.Until(w.retryAt); want.Run && w.unsure && wait > 0 {
		return false, wait, nil
	}
	if err := w.inspectRunDir(ctx); err != nil {
		if w.currentVM() != nil {
			return false, w.backOff(), err // a running VM reports its own status
		}
		if _, isDamaged := errors.AsType[*json.SyntaxError](err); isDamaged && !w.showDamage(want) {
			return false, 0, nil
		}
		return false, w.recordFailure(codes.Of(err), err.Error()), err
	}
	w.owner = cmp.Or(want.OwnerKey, w.owner)
	if err := w.followMove(ctx, want); err != nil {
		return false, w.m.cfg.Backoff, err
	}
	rulesErr := w.syncRules(ctx, want) // before any wait; but a silent shim must not prevent its own end
	if err := w.followCopies(ctx, want); err != nil {
		return false, w.m.cfg.Backoff, err
	}
	if waits, err := w.restoreVolumes(ctx, want); isAboutLoan(err) {
		return false, 0, err
	} else if err != nil && w.currentVM() == nil {
		return false, w.recordFailure(codes.Other, err.Error()), err
	} else if err != nil {
		return false, w.backOff(), err
	} else if waits {
		return false, 0, nil
	}
	if off, err := w.staysOff(want); err != nil {
		return false, w.recordFailure(codes.Other, err.Error()), err
	} else if off {
		return false, 0, nil
	}
	if !want.Run {
		if err := w.stopVM(ctx); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		w.resetStatus(want, vmspec.Stopped, "", "")
		w.resetBackoff()
		return false, 0, nil
	}
	if heir := w.m.heirOf(w.id); heir != nil && !w.isNext() {
		if err := w.inherit(ctx, heir, want); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		return w.stepWithDisks(ctx)
	}
	w.drainTime = drainAlone
	if w.have != nil && w.have.VM.Incarnation != want.Incarnation {
		if err := w.makeWayForRelease(ctx, want); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		w.resetBackoff()
	}
	if w.currentVM() != nil && w.have != nil {
		if !w.growOnline(ctx, want) {
			return false, w.m.cfg.Backoff, nil
		}
		restores, err := w.isCheckpointDue(want)
		if err != nil {
			return false, w.m.cfg.Backoff, err
		}
		replacesShim := w.mustReplaceShim()
		if w.have.VM.Restart == want.Restart && !w.hasOutdatedLaunch(want) && !restores && !replacesShim {
			if err := errors.Join(rulesErr, w.notePack(want.Pack), w.syncSSHKeys(ctx, want.Guest.SSHKeys), w.syncSecrets(ctx, want), w.syncLabel(ctx)); err != nil {
				return false, w.m.cfg.Backoff, err
			}
			return false, 0, nil
		}
		if w.changesFiles(want) {
			w.checkpointBeforeRelease(ctx, want)
		}
		if err := w.stopVM(ctx); err != nil {
			return false, w.m.cfg.Backoff, err
		}
		if replacesShim {
			w.m.emitEvent(Event{ID: w.id, Kind: ShimReplaced})
		}
		w.resetBackoff()
	}
	if wait := time.Until(w.retryAt); wait > 0 {
		return false, wait, nil
	}
	if err := w.borrowDisks(ctx, want); err != nil {
		return false, 0, err
	}
	if w.changesFiles(want) {
		w.checkpointBeforeRelease(ctx, want)
	}
	if err := w.startVM(ctx, want); err != nil {
		delay := w.recordFailure(codes.Of(err), err.Error())
		w.m.emitEvent(Event{ID: w.id, Kind: NotStarted, Reason: err.Error(), Retry: delay})
		return false, delay, err
	}
	if err := w.syncSecrets(ctx, want); err != nil {
		return false, w.m.cfg.Backoff, err
	}
	return false, 0, nil
}

// showDamage makes the status speak for want, because a damaged definition names no release, and nobody would see its
// failure. It reports the disks' data too, which keeps the replica on this node. hasFailed is false if the VM is off as wanted.
func (w *worker) showDamage(want vmspec.VM) (hasFailed bool) {
	data, volumes := diskHasData(w.dir), disks.HasData(disks.VolumeDir(w.dir))
	w.mu.Lock()
	w.hasData, w.hasVolumes, hasFailed = data, volumes, want.Run || w.mayRun
	w.mu.Unlock()
	if hasFailed {
		w.updateStatus(func(st *vmspec.Status) { st.Incarnation, st.Restart = want.Incarnation, want.Restart })
	} else {
		w.resetStatus(want, vmspec.Stopped, "", "")
	}
	return hasFailed
}

// makeWayForRelease stops the VM, and sets its disk aside.
func (w *worker) makeWayForRelease(ctx context.Context, want vmspec.VM) error {
	if w.currentVM() == nil { // a refusal must not repeat the checkpoint
		// Each loan ends the streams to the standbys, so the check comes first. A loan that moves disks repeats the step.
		if err := w.m.disks.CheckDiskIsHere(w.id, want.Incarnation); err != nil {
			w.resetStatus(want, vmspec.Failed, codes.LacksDisk, err.Error())
			return err
		}
		if err := w.borrowDisks(ctx, want); err != nil {
			return err
		}
	}
	if w.have.VM.Pack != want.Pack {
		w.checkpointBeforeRelease(ctx, want)
	}
	if err := w.stopAndBorrow(ctx, want); err != nil {
		return err
	}
	return w.clearRunDir(ctx, replacedByUpdate)
}
