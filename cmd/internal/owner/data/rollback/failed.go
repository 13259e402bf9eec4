package rollback

import (
	"context"
	"errors"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
)

// An earlier release may refuse the data that a later one has migrated. A rollback is a release too, so after its
// failure "the previous release" is the later one. The hints therefore name each release by its number.

// failedRollback is a latest release that is a rollback, and that the nodes have undone or cannot run.
type failedRollback struct {
	instance api.Instance
	to, from crdt.Record
}

func findFailedRollback(st *edit.State) (f failedRollback, ok bool) {
	h, latest := st.History, st.History.Latest()
	ready, _ := appinfo.Readiness(st.Instance)
	isDown := !latest.AfterFailure && st.Instance.Status == api.StatusFailure && ready == 0
	from, _ := st.ChooseRelease(0)
	if latest.Verb != edit.VerbRollback || !st.Serving.Undone && !isDown || from < 0 {
		return f, false
	}
	for at := len(h) - 2; at >= h.First(); at-- {
		if at == from || h.HasFailed(at) || h[at].Spec.Pack != latest.Spec.Pack {
			continue
		}
		if isSame := release.RunsSame(h[at].Spec, latest.Spec); isSame || !ok { // form disk rollback keeps the later variables
			f, ok = (failedRollback{st.Instance, h[at], h[from]}), true
			if isSame {
				break
			}
		}
	}
	return f, ok
}

// hasEarlierData reports whether a node has made a checkpoint between the two releases.
func (f failedRollback) hasEarlierData() bool {
	return appinfo.HasData(f.instance) && f.to.Spec.Pack != f.from.Spec.Pack
}

func (f failedRollback) returnWithData(r crdt.Record) advice.Text {
	return advice.Textf("to return to release %[2]d and to the data that it left: {form rollback %[1]s --release %[2]d --volumes}", f.instance.Name, r.Number)
}

// refuseUnnamedData fails after a failed rollback, because --volumes alone would lead to the later release.
func refuseUnnamedData(st *edit.State) error {
	f, ok := findFailedRollback(st)
	if !ok || !f.hasEarlierData() {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "the rollback of %s from release %d to release %d has failed, so --volumes needs --release; nothing was changed",
		f.instance.Name, f.from.Number, f.to.Number).
		Hint("%s", f.returnWithData(f.to)).Hint("%s", f.returnWithData(f.from))
}

// explainFailure gives the error of a rollback's wait the ways on, and ends a rollback that the nodes have undone.
// hadVolumes means that the data has returned too.
func explainFailure(ctx context.Context, c *client.Client, id string, hadVolumes bool, err error) error {
	e, isWritten := errors.AsType[*usererr.Error](err)
	if !isWritten || !errors.As(err, new(await.ReleaseFailure)) {
		return err
	}
	st, unread := edit.LoadState(ctx, c, api.Instance{ID: id})
	if unread == nil {
		unread = edit.LoadHistory(ctx, c, st)
	}
	if unread != nil {
		c.Logger().Debug("cannot read the releases after a failed rollback", "err", unread)
		return e.Hint("to list the releases: {form releases %s}", id)
	}
	f, ok := findFailedRollback(st)
	if !ok {
		if failsAfterGivingUp(st) && appinfo.HasData(st.Instance) && !hadVolumes {
			e.Hint("to return to the data from before the failed release too: {form rollback %s --volumes}", st.Instance.Name)
		}
		return err
	}
	i, isConflict := f.instance, appinfo.IsUndoneForConflict(f.instance)
	if isConflict {
		e.Hints = []advice.Text{advice.Textf("to go back all the same, and leave the app's files as they are: {form rollback %s --release %d --keep-disk}",
			i.Name, f.to.Number)}
	} else if st.Serving.Undone {
		e.Hints = []advice.Text{c.LogHint(i)}
	}
	if f.hasEarlierData() && !hadVolumes {
		e.Hint("%s", f.returnWithData(f.to))
	}
	switch {
	case isConflict:
	case st.Serving.Undone:
		e.Hint("if release %d only needs more time: {form update %s %s --ready-within 30m}", f.to.Number, i.Name, i.Pack)
	case f.hasEarlierData() && hadVolumes:
		e.Hint("%s", f.returnWithData(f.from))
	default:
		e.Hint("to go forward to release %[2]d again, with the present data: {form rollback %[1]s --release %[2]d}", i.Name, f.from.Number)
	}
	if st.Serving.Undone {
		giveUpRollback(ctx, c, f, e)
	}
	return err
}

// giveUpRollback makes the release that serves the latest again. The next ship would otherwise build on the earlier
// one, and lose the variables, secrets and flags that have come since.
func giveUpRollback(ctx context.Context, c *client.Client, f failedRollback, e *usererr.Error) {
	err := edit.SignNext(ctx, c, f.instance, edit.Edit{Verb: edit.VerbRollback, Basis: edit.OnServing, Check: func(st *edit.State) error {
		if st.Spec.Generation != f.instance.Generation {
			return edit.ErrStalePlan
		}
		return nil
	}})
	if err != nil && !errors.Is(err, edit.ErrStalePlan) {
		progress.Warn(ctx, client.KindShip, "the failed rollback stays the latest release: %v", err)
		e.Hint("to keep release %d for good: {form rollback %s}", f.from.Number, f.instance.Name)
	}
}
