package main

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/client"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/store"
)

// A new instance that a restore fills waits for its volumes. Its environment records the command
// that fills them, so that the same command can resume after an interruption.

// volumesVariables are set only while an instance waits for its volumes.
var volumesVariables = []string{guest.VolumesVariable, guest.VolumesCommand, guest.VolumesSource}

// pendingRestore identifies the restore that a new instance waits for.
type pendingRestore struct {
	command string
	source  string // the VM whose volumes it inherits; "" for a backup
}

// pendingRestoreOf reports whether an instance waits for its volumes, and for which restore.
func pendingRestoreOf(i api.Instance) (f pendingRestore, waits bool) {
	return pendingRestore{i.Spec.Env[guest.VolumesCommand], i.Spec.Env[guest.VolumesSource]}, i.Spec.Env[guest.VolumesVariable] == guest.VolumesAwaited
}

func (f pendingRestore) env() []string {
	env := []string{guest.VolumesVariable + "=" + guest.VolumesAwaited, guest.VolumesCommand + "=" + f.command}
	if f.source != "" {
		env = append(env, guest.VolumesSource+"="+f.source)
	}
	return env
}

// markVolumesFilled restarts an instance and lets its app start.
func markVolumesFilled(s *crdt.Spec) {
	s.Restart++
	for _, k := range volumesVariables {
		delete(s.Env, k)
	}
}

// checkStillPending fails if another command has filled the volumes since i was read.
func (a *app) checkStillPending(ctx context.Context, c *client.Client, i api.Instance) error {
	if _, waited := pendingRestoreOf(i); !waited {
		return nil
	}
	now, err := c.API().Instance(ctx, i.ID)
	if err != nil {
		return err
	}
	return requirePending(now)
}

func requirePending(i api.Instance) error {
	if _, waits := pendingRestoreOf(i); waits {
		return nil
	}
	return usererr.Errorf(api.ExitFailed, "another command has restored %s in the meantime", i.Name).Hint("to check it: form status %s", i.Name)
}

// unblockReplica re-encrypts the secrets that a slot's replica waits for, as it does after its
// previous node is lost. It then waits for the replica's VM, because a node accepts volumes only for
// a VM. It returns the instance's latest state.
func (a *app) unblockReplica(ctx context.Context, c *client.Client, i api.Instance, slot int) (api.Instance, error) {
	unstarted := func() (api.Replica, bool) {
		r, err := a.volumeReplica(i, slot)
		return r, err == nil && !r.Ready && r.StartedAt == nil && i.Desired.Phase != string(crdt.PhaseStopped)
	}
	if r, ok := unstarted(); !ok || !strings.Contains(r.Reason, crdt.AwaitsSecrets) {
		return i, nil
	}
	report := c.NewReporter(ctx, "waiting")
	defer report.Done()
	_, err := c.Wait(ctx, i.ID, func(_ *client.Waiting, now api.Instance) (bool, error) {
		i = now
		report.Report(ctx, i)
		r, ok := unstarted()
		if ok && strings.Contains(r.Reason, crdt.AwaitsSecrets) {
			_, err := c.ResyncSecrets(ctx, i)
			return false, err
		}
		return !ok || r.Phase != string(crdt.ClaimFetching) && r.Phase != string(crdt.ClaimLaunching), nil
	})
	if err != nil {
		why, _, code := a.explainError(err)
		return i, usererr.Errorf(code, "%s/%d has not started, so its volumes are unchanged: %s", i.Name, slot, why).
			Hint("give it its secrets, and then run this command again: form secret sync %s", i.Name)
	}
	return i, nil
}

// noteNoSecrets tells the user that an instance that a restore has created has no secrets, unless
// the user has set some in the meantime.
func (a *app) noteNoSecrets(ctx context.Context, c *client.Client, i api.Instance) {
	if list, err := c.Secrets(ctx, i); err != nil || len(list) == 0 {
		a.p.Note("%s is a new instance, so its app starts without secrets, such as passwords\n"+
			"hint: to set one, also while this command waits: form secret set %[1]s KEY (add --env for a variable), then form manage restart %[1]s", i.Name)
	}
}

// signTimeout limits the time between asking a node to switch volumes and signing the restart. An
// interrupt does not cancel these two steps.
const signTimeout = time.Minute

func uninterruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), signTimeout)
}

// noteRestoreContinues reports whether err only stopped form from waiting. If so, it tells the user
// that the nodes will finish the restore.
func (a *app) noteRestoreContinues(ctx context.Context, i api.Instance, err error) bool {
	if err == nil || ctx.Err() == nil && client.ExitCode(err) != api.ExitUnreachable {
		return false
	}
	a.p.Note("the restore continues without form: form status %s", i.Name)
	return true
}

// volumePaths returns the folders of a pack's volumes. ok is false if s does not have the pack.
func volumePaths(ctx context.Context, s *store.Store, pack string) (paths []string, ok bool) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, false
	}
	root, err := s.Pack(ctx, id)
	if err != nil {
		return nil, false
	}
	return client.PathsOf(root.Run.Volumes), true
}

// checkVolumesMatch refuses a backup that shares no volume with the instance, and warns about those
// of its volumes that the instance lacks.
func (a *app) checkVolumesMatch(ctx context.Context, i api.Instance, backup string) error {
	return a.withStore(ctx, func(s *store.Store) error {
		have, known := volumePaths(ctx, s, i.Pack)
		from, ok := volumePaths(ctx, s, backup)
		if !known || !ok {
			return nil // the guest checks it later
		}
		switch left := client.MissingFrom(from, have); {
		case len(left) == len(from):
			return usererr.Errorf(api.ExitUsage, "the backup has volumes for %s, but %s has volumes for %s; there is nothing to restore", strings.Join(from, ", "), i.Name, cmp.Or(strings.Join(have, ", "), "nothing")).
				Hint("to restore the backup as a separate instance, add --name with a new name")
		case len(left) > 0:
			a.p.Warn("%s has no volume for %s, which is in the backup", i.Name, strings.Join(left, ", "))
		}
		return nil
	})
}
