package restore

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packs"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/cmd/internal/protocol/release"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/store"
)

// pendingRestore returns the restore that a spec names for a slot, in either form, or the zero value.
func pendingRestore(s appspec.Spec, slot int) appspec.Restore {
	if appinfo.WaitsByVariables(s) {
		return appspec.Restore{ID: s.Env[guestwire.VolumesSource], Command: s.Env[guestwire.VolumesCommand]}
	}
	return s.Restores[slot]
}

// prepareInstance creates the instance, or completes one that an interrupted restore has left. Its
// app cannot start before it has the data.
func (j *restoreJob) prepareInstance(ctx context.Context) error {
	mark := func(s *appspec.Spec) {
		if s.Env[guestwire.VolumesVariable] == "" { // otherwise it waits already
			j.nameRestore(s)
			s.Labels = client.Edits{Set: map[string]string{nodelabel.Restores: nodelabel.RestoresRun}}.ApplyTo(s.Labels)
		}
	}
	if j.inst.ID != "" {
		return j.resumeInstance(ctx, mark)
	}
	return j.createInstance(ctx, mark)
}

// makeShipRequest returns the ship that creates a plan's instance. finish completes its spec, unless it is nil.
func (p *Plan) makeShipRequest(ctx context.Context, c *client.Client, s *store.Store, finish func(*appspec.Spec)) (r ship.Request, err error) {
	saved, to := p.savedSpec(), p.target
	spec := release.WithoutOrders(saved)
	spec.Name, spec.Phase, spec.Replicas, spec.HeldFor, spec.Grant = p.Name, appspec.PhaseRunning, saved.Replicas, p.HeldFor, p.grant
	// Nobody has signed the source, and it must not give back a right that the owner has revoked since.
	spec.Delegates, spec.Unknown, spec.PublicChain = nil, nil, false
	spec.Fence = saved.Fence.Network()
	p.closeCopy(&spec)
	if _, isTask := appinfo.TaskOf(spec.Env, spec.Labels); !isTask && spec.Labels[nodelabel.Tasks] != "" { // a sandbox's clone is there to stay
		spec.Labels = client.Edits{Drop: []string{nodelabel.Tasks}}.ApplyTo(spec.Labels)
	}
	// The ship and adoptPolicy check these against the present swarm.
	spec.Disk, spec.Voters, spec.Domains, spec.Jobs, spec.Backups = "", nil, nil, nil, appspec.Backups{}
	r = ship.Request{Intent: ship.ForRestore(&spec), Secrets: p.secrets, Domains: owndomain.ForRestore(ctx, saved.Domains, saved.Name, p.Name),
		Env: to.Env, Labels: to.Labels, Region: to.Region, SSHKeys: saved.SSHKeys, Replicate: to.Replicate, On: to.On, Fence: to.Fence, Reach: to.Reach,
		Voters: hosting.Voters{Count: cmp.Or(p.Source.Settings, &backup.Settings{}).Voters}}
	if p.deleted != nil {
		p.hosts.Apply(&spec)
		r.Nodes, r.On = []stmt.Key{p.deleted.node}, nil
	}
	if r.Pack, err = cid.Decode(p.Source.Pack); err != nil {
		return r, err
	}
	root, err := packs.Ensure(ctx, c, s, r.Pack)
	if err != nil {
		return r, err
	}
	edit.SetSpecPack(&spec, r.Pack, root)
	spec.JobsPaused = saved.JobsPaused || p.Name != saved.Name // a copy must not send the invoices again
	jobspec.Replace(&spec, saved.Jobs)
	if p.Source.DiskBytes > 0 && to.Scope != checkpoints.ScopeVolumes { // it may have outgrown its pack
		spec.DiskBytes = max(spec.DiskBytes, p.Source.DiskBytes+root.Run.VolumeBytes())
	}
	if finish != nil {
		finish(&spec)
	}
	return r, nil
}

// CheckNewInstance fails if Apply could not create the plan's instance, as when its hosts are gone.
func (p *Plan) CheckNewInstance(ctx context.Context, c *client.Client) error {
	if p.Instance.ID != "" {
		return nil
	}
	ctx = progress.WithObserver(ctx, nil) // the restore tells the same
	return c.WithStore(ctx, func(s *store.Store) error {
		r, err := p.makeShipRequest(ctx, c, s, nil)
		if err == nil {
			_, err = ship.NewPlan(ctx, c, r)
		}
		return err
	})
}

// createInstance ships the plan's instance. mark makes it wait for its data.
func (j *restoreJob) createInstance(ctx context.Context, mark func(*appspec.Spec)) error {
	p := j.plan
	return j.WithStore(ctx, func(s *store.Store) error {
		r, err := p.makeShipRequest(ctx, j.Client, s, func(spec *appspec.Spec) {
			mark(spec)
			if len(spec.Restores) == 0 {
				return
			}
			j.pinReplicas(spec)
			if p.deleted == nil || !p.Source.NoVolumes { // otherwise the others have written nothing
				holdOtherReplicas(spec)
			}
		})
		if err != nil {
			return err
		}
		shipped, err := ship.Run(ctx, j.Client, r)
		if errors.Is(err, edit.ErrNameTaken) {
			return usererr.Errorf(api.ExitFailed, "another command has created %s in the meantime; nothing was restored", p.Name).Hint("run the same command again")
		}
		if err == nil {
			p.noteClosed(ctx, shipped.Plan.After)
		}
		j.inst = (api.Instance{ID: shipped.ID, Name: p.Name})
		if err == nil && p.Source.HasData() {
			progress.Note(ctx, client.KindRestore, "%s starts its app once its data is restored; if this command is interrupted, run it again", p.Name)
		}
		return err
	})
}

// restoreWithoutData is Apply for a source that has only a pack, settings and secrets.
func (j *restoreJob) restoreWithoutData(ctx context.Context) (done Result, err error) {
	if j.inst.ID == "" {
		err = j.createInstance(ctx, func(s *appspec.Spec) {
			if len(s.HeldFor) > 0 {
				s.Labels = client.Edits{Set: map[string]string{nodelabel.Restores: nodelabel.RestoresRun}}.ApplyTo(s.Labels)
			}
		})
	}
	if err == nil {
		j.inst, err = AwaitClaim(ctx, j.Client, j.inst.ID)
	}
	if err == nil {
		err = secrets.Supply(ctx, j.Client, j.inst)
	}
	if err == nil {
		err = j.adoptPolicy(ctx)
	}
	if err == nil {
		err = j.finishPolicy(ctx)
	}
	held := j.inst.Spec.HeldFor
	if err == nil && len(held) == 0 && j.inst.Desired.Phase != string(appspec.PhaseStopped) {
		err = await.Ready(ctx, j.Client, j.inst.ID, await.Release{Pack: j.inst.Pack, AnyRelease: true})
	}
	if err == nil {
		j.inst, err = j.API().Instance(ctx, j.inst.ID)
	}
	if err != nil {
		return done, err
	}
	edit.WarnHeld(ctx, j.inst, held)
	return Result{Instance: j.WithVerifiedFields(j.inst), Made: j.plan.Source.Made, HeldFor: held}, nil
}

// AwaitClaim returns an instance once a node has claimed one of its replicas, or if none is going to.
func AwaitClaim(ctx context.Context, c *client.Client, id string) (api.Instance, error) {
	return await.Until(ctx, c, id, func(_ *client.Waiting, i api.Instance) (bool, error) {
		return slices.ContainsFunc(i.Replicas, appinfo.HoldsSlot) || i.Status != api.StatusPending, nil
	})
}

// maxHeldKeys leaves room for the other keys of a spec.
const maxHeldKeys = crdt.MaxOps - 24

// holdOtherReplicas keeps the replicas that a backup does not contain from starting empty.
func holdOtherReplicas(s *appspec.Spec) {
	if s.Partition == appspec.PartitionFence { // the others are standbys, which have no volumes
		return
	}
	for slot := range s.Replicas {
		if _, named := s.Restores[slot]; !named && len(s.Restores)+len(s.Env)+len(s.Labels) < maxHeldKeys {
			s.Restores[slot] = appinfo.NotBegun
		}
	}
}

// waitingSlots returns the replicas whose restore has not begun.
func waitingSlots(s appspec.Spec) (slots []int) {
	for slot := range s.Replicas {
		if s.Restores[slot] == appinfo.NotBegun {
			slots = append(slots, slot)
		}
	}
	return slots
}

// warnOtherReplicas tells what becomes of the replicas that a restore has not filled.
func (j *restoreJob) warnOtherReplicas(ctx context.Context) {
	i, others := j.inst, appinfo.CountWantedSlots(j.inst)-1
	if len(j.waiting) > 0 {
		progress.Warn(ctx, client.KindRestore, "each replica has its own volumes; %s/%d and any others without data wait for theirs\n"+
			"hint: restore a backup into each: {form restore FILE --name %[1]s/%[2]d}\nhint: or start them empty: {form start %[1]s}", i.Name, j.waiting[0])
	}
	if j.plan.Instance.ID == "" && j.plan.deleted == nil && len(j.waiting) < others {
		progress.Warn(ctx, client.KindRestore, "only %s/%d has the data; %s started with empty volumes",
			i.Name, j.plan.Slot, phrase.Count(others-len(j.waiting), "other replica"))
	}
}

// resumeInstance applies the options of this restore to a waiting instance. The command that created
// the instance has decided which of the source's secrets it gets. A stored spec that waits by its variables has no such decision.
func (j *restoreJob) resumeInstance(ctx context.Context, mark func(*appspec.Spec)) error {
	w, err := edit.NewSecretWriter(ctx, j.Client, j.inst)
	if err != nil {
		return err
	}
	spec, _ := client.FindSpec(w.Author, j.inst.ID)
	to := j.plan.target
	undecided := len(spec.Restores)+len(spec.HeldFor)+len(w.Author.Secrets(spec.ID)) == 0
	secrets := slices.DeleteFunc(slices.Clone(j.plan.secrets), func(s edit.Secret) bool {
		_, isPublic := spec.Env[s.Name]
		return (!undecided || isPublic) && !slices.ContainsFunc(to.Secrets, func(given edit.Secret) bool { return given.Provides(s.Name) })
	})
	raws, err := w.SealAll(secrets)
	if err == nil {
		err = w.Submit(ctx, raws)
	}
	if err != nil {
		return err
	}
	if j.plan.deleted != nil {
		to.On = nil // finishRestore names them
	}
	if to.Replicate.Mode != "" || to.On != nil {
		i, err := j.API().Instance(ctx, j.inst.ID)
		if err == nil {
			err = ship.Update(ctx, j.Client, i, ship.Settings{Replicate: to.Replicate, On: to.On, KeepSSHKeys: true})
		}
		if err != nil {
			return err
		}
	}
	return edit.SpecWithSecrets(ctx, j.Client, j.inst, func(s *appspec.Spec, have []crdt.Secret) {
		ship.Settings{Env: to.Env, Labels: to.Labels, Region: to.Region, KeepSSHKeys: true}.Change(s)
		if undecided {
			s.HeldFor = j.plan.HeldFor
		} else if len(secrets) > 0 {
			edit.UpdateHold(s, have, edit.WithAllVariables(nil, to.AllVariables))
		}
		mark(s)
	})
}

func (j *restoreJob) nameRestore(s *appspec.Spec) {
	if begun := s.Restores[j.plan.Slot]; begun.ID == j.entry.ID {
		j.entry.On = cmp.Or(j.entry.On, begun.On)
	}
	edit.SetOrder(&s.Restores, j.plan.Slot, j.entry)
}
