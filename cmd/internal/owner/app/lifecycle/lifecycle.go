// Package lifecycle stops, starts, restarts, scales and deletes instances.
//
// A verb does not wait for the VMs; package await does.
package lifecycle

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// Stop stops an instance's VMs and keeps their disks.
func Stop(ctx context.Context, c *client.Client, i api.Instance) error {
	return edit.Spec(ctx, c, i, func(s *appspec.Spec) { setRunning(ctx, s, i, false) })
}

// Start starts a stopped instance. For one that is not stopped, it ends the waits that only the owner
// can judge: for secrets whose names are unknown, and for the backups of further replicas.
func Start(ctx context.Context, c *client.Client, i api.Instance) error {
	if err := supplyIdleReplicas(ctx, c, i); err != nil {
		return err
	}
	e := edit.Edit{Restarts: i.HasCode(codes.SwitchedOff)} // its spec is running already, so only this tells its node
	return edit.SignNext(ctx, c, i, e.WithSecrets(func(s *appspec.Spec, have []crdt.Secret) {
		if s.Phase != appspec.PhaseStopped {
			maps.DeleteFunc(s.Restores, func(slot int, r appspec.Restore) bool { return r == appinfo.NotBegun || isFutile(r, i, slot) })
			edit.UpdateHold(s, have, []edit.Secret{{Name: appspec.UnknownSecrets}})
			edit.DropRestoresLabel(s)
		}
		setRunning(ctx, s, i, true)
		edit.WarnHeld(ctx, i, edit.NamesNotIn(s.HeldFor, have))
	}))
}

// supplyIdleReplicas lets replicas start although the caller does not wait for them. It fails if they may not.
func supplyIdleReplicas(ctx context.Context, c *client.Client, i api.Instance) error {
	if i.Expired || i.Desired.Phase != string(appspec.PhaseStopped) && !i.HasCode(codes.AwaitsSecrets) {
		return edit.RefuseExpired(i)
	}
	return secrets.Supply(ctx, c, i)
}

// Restart reboots an instance's VMs and keeps their disks. It does not try an undone release again.
func Restart(ctx context.Context, c *client.Client, i api.Instance) error {
	if handled, err := guests.RestartService(ctx, c, i); handled {
		return err
	}
	return RestartVMs(ctx, c, i)
}

// RestartVMs is Restart, but never restarts only one service of a shared VM.
func RestartVMs(ctx context.Context, c *client.Client, i api.Instance) error {
	if err := supplyIdleReplicas(ctx, c, i); err != nil {
		return err
	}
	return edit.SignNext(ctx, c, i, edit.Edit{Restarts: true, Check: edit.RequireTrustedServing}.WithSecrets(func(s *appspec.Spec, have []crdt.Secret) {
		setRunning(ctx, s, i, true)
		edit.UpdateHold(s, have, nil)
		edit.WarnHeld(ctx, i, edit.NamesNotIn(s.HeldFor, have))
	}))
}

// Scale sets the number of replicas, unless that would split the instance's data. A stopped instance stays stopped.
func Scale(ctx context.Context, c *client.Client, i api.Instance, replicas int) error {
	if err := cmp.Or(c.RequireOwner(i), RefuseSplit(ctx, c, i, replicas, i.Spec.Partition)); err != nil {
		return err
	}
	return ScaleWithSeparateData(ctx, c, i, replicas)
}

// ScaleWithSeparateData is Scale for an owner who accepts that each replica has its own data.
func ScaleWithSeparateData(ctx context.Context, c *client.Client, i api.Instance, replicas int) error {
	client.NoteWholeVM(ctx, i)
	return edit.Spec(ctx, c, i, func(s *appspec.Spec) { s.Replicas = replicas })
}

// CheckResize refuses a new size while the latest release is undone. A size is part of the pack, so the nodes would
// stop the release that serves, and try the failed one again.
func CheckResize(i api.Instance) error {
	if appinfo.WhyUndone(i) == "" {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "the latest release of %s is undone; nothing was changed", i.Name).
		Hint("to resize the release that serves, first run: {form rollback %s}", i.Name).
		Hint("to try the undone release with another size, use --memory or --cpus with {form update %s}", i.Name)
}

// Delete deletes instances, in order. Their nodes keep the data for a week. It returns how many it has deleted, also with
// an error.
func Delete(ctx context.Context, c *client.Client, list ...api.Instance) (deleted int, err error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return 0, err
	}
	for n, i := range list {
		if err := edit.DeleteWith(ctx, c, au, i.ID); err != nil {
			return n, client.ExplainSignError("delete "+i.Name, i.Name, err)
		}
		if i.Spec.Labels[nodelabel.Volumes] == nodelabel.VolumesKept && len(appinfo.PresentHosts(i)) == 0 {
			progress.Note(ctx, client.KindDisk, "no node ran %s at the end; if one did earlier, it keeps the volumes for seven days: {form restore --deleted %[1]s}",
				cmp.Or(i.RunsIn, i.Name))
		} else if i.Spec.Labels[nodelabel.Volumes] == nodelabel.VolumesKept {
			progress.Note(ctx, client.KindDisk, "nodes keep the volumes of %s for seven days: {form restore --deleted %[1]s}", cmp.Or(i.RunsIn, i.Name))
		} else if appinfo.MayHaveWritten(i) {
			progress.Note(ctx, client.KindDisk, "nodes keep the files that %s has written for seven days: {form restore --deleted %[1]s}", cmp.Or(i.RunsIn, i.Name))
		}
	}
	return len(list), nil
}

// isFutile reports whether a restore can no longer happen: its replica runs on without it, or waits for required data
// that its node lacks.
func isFutile(order appspec.Restore, i api.Instance, slot int) bool {
	return slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Slot == slot && appinfo.HoldsSlot(r) && r.Generation >= i.Generation &&
			((order.Command == "" || order.Required) && r.Code == codes.AwaitsData || appinfo.RunsWithoutRestore(i, r))
	})
}

// setRunning stops or starts what i names: an instance, or one service of it.
func setRunning(ctx context.Context, s *appspec.Spec, i api.Instance, running bool) {
	before := appinfo.ListStoppedServices(s.Env)
	var stopped []string
	all := names.Services(s.Name, s.Env)
	for _, service := range all {
		if i.Service != "" && (service.Name == i.Service && !running || service.Name != i.Service && slices.Contains(before, service.Name)) {
			stopped = append(stopped, service.Name)
		}
	}
	s.Paused = false
	wasStopped := s.Phase == appspec.PhaseStopped
	s.Phase = appspec.PhaseRunning
	if !running && (wasStopped || i.Service == "" || len(stopped) == len(all)) {
		s.Phase, stopped = appspec.PhaseStopped, nil
	}
	switch {
	case slices.Equal(stopped, before):
		if wasStopped && running {
			client.NoteWholeVM(ctx, i)
		}
		return
	case len(stopped) == 0:
		s.Env = client.Edits{Drop: []string{guestwire.StoppedVariable}}.ApplyTo(s.Env)
	default:
		s.Env = client.Edits{Set: map[string]string{guestwire.StoppedVariable: strings.Join(stopped, ",")}}.ApplyTo(s.Env)
	}
	if s.Phase == appspec.PhaseRunning && i.Service != "" {
		progress.Note(ctx, client.KindSharedVM, "the services that share the VM of %s restart", i.Name)
	}
}
