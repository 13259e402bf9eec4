// Package restore brings data back from a backup or a deleted instance, clones instances, and erases deleted ones.
//
// [NewPlan] changes nothing in the swarm. A new instance gets the hosts and the site password that protected its data
// last.
package restore

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/guests"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/status"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/text/advice"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store"
)

// A restore, a clone and the return of a deleted instance are one operation:
//
//  1. A new instance is created with a spec that says "waits for its data".
//  2. The replica's node gets the data. This changes nothing yet.
//  3. The owner signs the restore's ID into the spec, unless step 1 did. From here on the node needs
//     nobody: it stops the VM, swaps the volumes, and starts the app.
//  4. The node confirms the ID, and the client takes it out of the spec.
//
// Package checkpoints does the same for its data.

// Result is the result of a restore whose data is in the replica's volumes.
type Result struct {
	Instance api.Instance
	Node     stmt.Key  // has the volumes; of several replicas, those of the first
	Made     time.Time // of the data; zero for a deleted instance
	HeldFor  []string  // as in appspec.Spec; the app runs only if it is empty
}

// Run is NewPlan and Apply.
func Run(ctx context.Context, c *client.Client, b *backup.File, to Target) (Result, error) {
	p, err := NewPlan(ctx, c, b, to)
	if err != nil {
		return Result{}, err
	}
	return Apply(ctx, c, p)
}

// Apply carries out a plan, once. It succeeds only if the replica has the data on the node
// that runs it, and its app is ready, held or stopped. After an error, repeat the whole restore.
func Apply(ctx context.Context, c *client.Client, p *Plan) (done Result, err error) {
	job := &restoreJob{Client: c, plan: p, inst: p.Instance, entry: appspec.Restore{ID: checkpoints.StampedName("", time.Now()), Command: p.command()}}
	if p.deleted != nil {
		job.entry.ID = p.deleted.ID
	}
	if !p.Source.HasData() {
		return job.restoreWithoutData(ctx)
	}
	if !p.Replaces {
		if err := job.prepareInstance(ctx); err != nil {
			return done, err
		}
	}
	if p.IsLost {
		if err := job.replaceLostHost(ctx); err != nil {
			return done, err
		}
	}
	if p.Instance.ID != "" {
		packs.Supply(ctx, c, p.Instance)
	}
	if err := job.prepareHost(ctx); err != nil {
		return done, err
	}
	if err := job.adoptPolicy(ctx); err != nil {
		return done, err
	}
	err = job.deliverData(ctx)
	first := job.host.Node
	for err == nil && job.selectNextReplica() || err != nil && job.followTakeover(ctx) {
		if err = job.prepareHost(ctx); err == nil {
			err = job.deliverData(ctx)
		}
	}
	if err != nil {
		return done, err
	}
	if _, err := await.SpreadKey(ctx, c, job.inst.ID, await.DefaultHold); err != nil {
		return done, err
	}
	if err := job.finishPolicy(ctx); err != nil {
		return done, err
	}
	if done, err = job.report(ctx); err == nil && p.deleted != nil {
		done.Node = first
	}
	return done, err
}

// prepareHost finds the node that gets the data, and gives it the secrets.
func (j *restoreJob) prepareHost(ctx context.Context) (err error) {
	p := j.plan
	if err := j.awaitHost(ctx); err != nil {
		return err
	}
	j.hadData = p.Replaces && j.host.Code != codes.AwaitsData
	if err := checkpoints.RefuseDuringMove(j.inst, p.Slot); err != nil {
		return err
	}
	if p.Source.DiskBytes > 0 || p.Replaces { // decide only now, when the node and the latest pack are known
		if j.disk, err = checkpoints.PlanDiskReturn(ctx, j.Client, j.inst, j.host, p.savedDisk(), p.target.Scope); err != nil {
			return err
		}
	}
	return secrets.Supply(ctx, j.Client, j.inst)
}

// restoreJob is one run of Apply.
type restoreJob struct {
	*client.Client
	plan    *Plan
	entry   appspec.Restore
	inst    api.Instance // as last read
	host    api.Replica  // gets the data
	disk    checkpoints.DiskReturn
	waiting []int    // the slots whose restore has not begun, as last signed
	held    []string // Spec.HeldFor, as last signed
	// lostHost is true if the replica has left host, or a standby is about to take it over.
	lostHost bool
	hadData  bool // the restore replaces data on host
	// isUnconfirmed is true from the start of an upload until the node confirms the restore.
	isUnconfirmed bool
}

// command returns Target.Command as it fits into a spec.
func (p *Plan) command() string {
	if c := p.target.Command; c != "" && len(c) <= appspec.MaxRestoreCommand && utf8.ValidString(c) {
		return c
	}
	return "the same command"
}

// follow waits for goal, reports the instance's state, and gives its secrets to nodes that lack them.
func (j *restoreJob) follow(ctx context.Context, goal await.Goal) error {
	report := await.NewReporter(ctx, j.Client, "waiting")
	defer report.Done()
	_, err := await.Until(ctx, j.Client, j.inst.ID, func(w *client.Waiting, i api.Instance) (bool, error) {
		j.inst = i
		if done, err := goal(w, i); done || err != nil {
			return done, err
		}
		report.Report(ctx, i)
		return false, await.ResyncSecrets(ctx, j.Client, i)
	})
	return err
}

// deliverData does steps 2 to 4, and waits for the app.
func (j *restoreJob) deliverData(ctx context.Context) error {
	allowDisks, err := j.allowDisks()
	if err == nil && j.plan.from != nil && !j.plan.Replaces { // the spec names the restore, so the upload starts the VM
		err = j.sign(ctx, allowDisks)
		allowDisks = func(*appspec.Spec) {}
	}
	if err == nil && j.plan.deleted == nil {
		j.isUnconfirmed = true
		err = j.upload(ctx, api.VolumesRequest{Checkpoint: j.entry.ID, Restore: true, Disk: j.disk.To, NoVolumes: j.plan.Source.NoVolumes})
	}
	if err == nil {
		err = checkpoints.OfferPack(ctx, j.Client, j.inst, j.disk)
	}
	if err != nil {
		return j.explainUnchanged(ctx, err)
	}
	if j.disk.Change != nil && j.hadData && j.inst.HasCopies() { // a standby must not run the backup's release on later data
		j.entry.Required = true
	}
	mustWait, err := j.mustWaitForData(ctx)
	if err = cmp.Or(checkpoints.CheckStaying(ctx, j.Client, j.inst.ID, j.host), err); err != nil {
		return err
	}
	signCtx, cancel := client.Uninterruptible(ctx)
	defer cancel()
	if from := j.plan.deleted; from != nil {
		if err := j.returnHostsEarly(signCtx); err != nil {
			return err
		}
		if err := checkpoints.Request(signCtx, j.Client, j.inst, j.host, api.CheckpointRequest{Verb: api.CheckpointInherit, Name: from.ID}); err != nil {
			return err
		}
	}
	if err := j.signRelease(signCtx, edit.OnServingIf(j.disk.Change != nil), func(s *appspec.Spec) {
		j.passFloor(s)
		j.nameRestore(s)
		if j.disk.Change != nil {
			j.disk.Change(s)
		}
		allowDisks(s)
		s.Env = client.Edits{Drop: appinfo.VolumesVariables}.ApplyTo(s.Env)
	}); err != nil {
		return err
	}
	if err = j.awaitData(ctx); err == nil {
		j.isUnconfirmed = false
		err = j.sign(ctx, j.finishRestore)
	} else if j.lostHost && !mustWait {
		return j.withdraw(ctx, err)
	}
	if err == nil && len(j.plan.further) == 0 { // the app may need its other replicas
		err = j.awaitApp(ctx)
	}
	if err != nil {
		checkpoints.NoteRestoreContinues(ctx, j.inst, err)
		return err
	}
	if has, err := j.hasData(ctx, j.host.Node); err != nil || has {
		return err
	}
	return j.overtakenError()
}

// sign changes the spec. It tries again if another device has just begun a new epoch of the spec.
func (j *restoreJob) sign(ctx context.Context, mutate func(*appspec.Spec)) error {
	return j.signRelease(ctx, edit.OnLatest, mutate)
}

// signRelease is sign for a change that may bring another release.
func (j *restoreJob) signRelease(ctx context.Context, on edit.Basis, mutate func(*appspec.Spec)) (err error) {
	for range ship.MaxReplans {
		err = edit.SignNext(ctx, j.Client, j.inst, edit.Edit{Verb: edit.VerbRestore, Basis: on, Change: func(s *appspec.Spec) {
			mutate(s)
			j.held = s.HeldFor
			j.waiting = waitingSlots(*s)
		}})
		if err == nil || client.ExitCode(err) != api.ExitFailed || ctx.Err() != nil {
			break
		}
	}
	if err != nil {
		return usererr.Errorf(client.ExitCode(err), "sign the restore of %s: %w", j.inst.Name, err).Hint("run the same command again")
	}
	return nil
}

func (j *restoreJob) finishRestore(s *appspec.Spec) {
	if s.Restores[j.plan.Slot].ID == j.entry.ID {
		delete(s.Restores, j.plan.Slot)
	}
	if j.plan.deleted != nil {
		j.returnHosts(s)
	}
	edit.DropRestoresLabel(s)
}

// returnHosts ends the time in which the node with a deleted instance's volumes is its only host.
func (j *restoreJob) returnHosts(s *appspec.Spec) {
	s.Operators = nil
	j.plan.hosts.Apply(s)
}

// returnHostsEarly lets the order keep the replica on its node. The instance then gets its standbys even
// if this command is killed.
func (j *restoreJob) returnHostsEarly(ctx context.Context) error {
	j.entry.On = j.host.Node
	return j.sign(ctx, func(s *appspec.Spec) {
		j.nameRestore(s)
		j.returnHosts(s)
	})
}

// awaitData waits until the node confirms the restore, and its claim keeps the replica there.
func (j *restoreJob) awaitData(ctx context.Context) error {
	var checked uint64 // the generation whose spec was last seen to name the restore
	lastBusy := time.Now()
	return j.follow(ctx, func(w *client.Waiting, i api.Instance) (bool, error) {
		r, err := j.hostReplica(ctx, i)
		if err != nil {
			return false, err
		}
		w.CheckAgainAt(time.Now().Add(checkpoints.ConfirmPause))
		has, err := j.hasData(ctx, j.host.Node)
		if err != nil || !appinfo.RunsWithoutRestore(i, r) {
			lastBusy = time.Now()
		}
		switch {
		case err != nil && client.ExitCode(err) != api.ExitUnreachable && client.ExitCode(err) != api.ExitFailed:
			return false, err // otherwise formd may be restarting
		case has:
			return r.Phase != string(crdt.ClaimClaimed) && r.Phase != string(crdt.ClaimFetching), nil
		case i.Spec.Labels[nodelabel.Volumes] == "" && !j.plan.Source.NoVolumes: // a pack without volumes was shipped
			return false, j.overtakenError()
		case w.HasFailed(i) && w.Passed(w.Begun, client.RestartGrace): // the app may have been failing before
			return false, usererr.Errorf(api.ExitFailed, "%s; its node keeps trying to restore it", j.StatusText(i)).Hint("to see why: {form events %s}", i.Name)
		case w.Passed(lastBusy, checkpoints.ConfirmGrace):
			return false, j.withdraw(ctx,
				usererr.Errorf(api.ExitFailed, "the node of %s/%d no longer has the upload, and runs on with its earlier data", i.Name, r.Slot).
					Hint("run the same command again"))
		case checked == i.Generation:
			return false, nil
		}
		_, spec, err := j.LoadSpec(ctx, i)
		checked = i.Generation
		if err == nil && spec.Restores[j.plan.Slot].ID != j.entry.ID {
			err = j.overtakenError()
		} else if err == nil && j.disk.Change != nil && spec.Pack == j.disk.To.Leaves {
			// A release has undone the change of pack, for which the node waits.
			err = errors.Join(j.overtakenError(), j.sign(ctx, j.finishRestore))
		}
		return false, err
	})
}

func (j *restoreJob) overtakenError() error {
	return usererr.Errorf(api.ExitFailed, "another command has changed or restored %s in the meantime, so it may not have this data", j.inst.Name).
		Hint("check it, and run the same command again: {form events %s}", j.inst.Name)
}

// awaitApp waits until the replica is ready, held or stopped under the latest spec, whatever its pack.
func (j *restoreJob) awaitApp(ctx context.Context) error {
	return j.follow(ctx, func(w *client.Waiting, i api.Instance) (bool, error) {
		r, err := j.hostReplica(ctx, i)
		if err != nil {
			return false, err
		}
		if r.Phase == string(crdt.ClaimUnhealthy) { // the other replicas do not count
			i.Status = api.StatusFailure
		}
		isOtherLost := slices.ContainsFunc(i.Replicas, func(o api.Replica) bool { return o.Slot != r.Slot && isLost(i, o.Slot) })
		switch {
		case i.Desired.Phase == string(appspec.PhaseStopped) && r.Phase == string(crdt.ClaimStopped), r.Code == codes.Held && r.Generation >= i.Generation:
			return true, nil
		case r.Ready && (i.Status == api.StatusSuccess || appinfo.ServesPrevious(i) && j.disk.Change == nil),
			(len(j.waiting) > 0 || isOtherLost) && r.Generation >= i.Generation && (r.Ready || r.Code == codes.Checking): // it may need the others to be ready
			j.held = nil // another command may have ended the hold
			return true, nil
		case w.HasFailed(i) && (!isOtherLost || w.Passed(w.Begun, client.RestartGrace)): // a lost replica fails each change until this one has it
			return false, usererr.Errorf(api.ExitFailed, "the data of %s is restored, but it is not ready: %w",
				i.Name, await.ReleaseFailure(cmp.Or(guests.WithReasons(ctx, j.Client, i).Reason, r.Reason))).
				Hint("%s", status.NotReadyHint(j.Client, i)).Hint("to see why: {form explain %s}", i.Name)
		}
		return false, nil
	})
}

// warnReplacedDisk tells if a release beside the restore has set the restored disk aside.
func (j *restoreJob) warnReplacedDisk(ctx context.Context) error {
	if j.disk.To == nil {
		return nil
	}
	_, spec, err := j.LoadSpec(ctx, j.inst)
	if err == nil && appspec.Incarnation(&spec, spec.Pack) != j.disk.To.Name {
		progress.Warn(ctx, checkpoints.KindLeftOut, "a release has given %s another disk meanwhile, so the restored changes outside its volumes are set aside\n"+
			"hint: to run with them: {form disk restore %[1]s %s}", j.inst.Name, j.disk.To.Name)
	}
	return err
}

// report checks that no other command has made the restore useless, and tells its outcome.
func (j *restoreJob) report(ctx context.Context) (done Result, err error) {
	p, i := j.plan, j.inst
	if p.Instance.ID == "" { // two commands that create the same name at once both succeed
		if _, err := j.FindWhole(ctx, client.Ref{Text: p.Name, Name: p.Name, Slot: -1}); err != nil {
			return done, usererr.Errorf(api.ExitFailed, "%s has the data, but: %w", i.ID, err).Hint("delete the other instance by its ID, with {form rm}")
		}
	}
	if planned := cmp.Or(p.Instance.Pack, p.Source.Pack); i.Pack != planned {
		if err := j.WithStore(ctx, func(s *store.Store) error { return checkVolumesMatch(ctx, j.Client, s, i, p.Source) }); err != nil {
			return done, err
		}
	}
	j.disk.Report(ctx, i.Name)
	if err := j.warnReplacedDisk(ctx); err != nil {
		return done, err
	}
	if j.hadData && j.disk.To != nil {
		progress.Note(ctx, client.KindRestore, "the previous disk and volumes are saved as a checkpoint: {form checkpoint ls %s}", i.Name)
	} else if j.hadData {
		progress.Note(ctx, client.KindRestore, "the previous volumes are saved as a checkpoint: {form checkpoint ls %s}", i.Name)
	}
	if i.Status == api.StatusSuccess && i.Reason != "" && i.Desired.Phase != string(appspec.PhaseStopped) {
		progress.Warn(ctx, client.KindShortage, "%s: %s", i.Name, advice.FromSentence(i.Reason))
	}
	j.warnOtherReplicas(ctx)
	j.warnUnopened(ctx)
	if len(j.held) > 0 {
		au, err := j.LoadAuthorFor(ctx)
		if err != nil {
			return done, err
		}
		edit.WarnHeld(ctx, i, edit.NamesNotIn(j.held, au.Secrets(i.ID)))
	}
	return Result{Instance: j.WithVerifiedFields(i), Node: j.host.Node, Made: p.Source.Made, HeldFor: j.held}, nil
}
