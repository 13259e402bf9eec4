package client

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/api"
	"github.com/formthefog/formation/cmd/internal/backup"
	"github.com/formthefog/formation/cmd/internal/jobs/jobspec"
	"github.com/formthefog/formation/cmd/internal/owndomain"
	"github.com/formthefog/formation/cmd/internal/phrase"
	"github.com/formthefog/formation/cmd/internal/progress"
	"github.com/formthefog/formation/cmd/internal/usererr"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/store"
)

// pendingRestore returns the restore that a spec names for a slot, in either form, or the zero value.
func pendingRestore(s crdt.Spec, slot int) crdt.Restore {
	if waitsByVariables(s) {
		return crdt.Restore{ID: s.Env[guest.VolumesSource], Command: s.Env[guest.VolumesCommand]}
	}
	return s.Restores[slot]
}

// awaitsData reports whether a replica belongs to an unfinished restore, and has never run its app.
func awaitsData(s crdt.Spec, i api.Instance, slot int) bool {
	return waitsByVariables(s) || s.Restores[slot].ID != "" && !slices.ContainsFunc(i.Replicas, func(r api.Replica) bool {
		return r.Slot == slot && (r.Ready || r.StartedAt != nil || r.Phase == string(crdt.ClaimStopped))
	})
}

// carryOutRestores reports whether a node has plan.FeatureRestores. The zero key stands for all live
// nodes.
func (c *Client) carryOutRestores(ctx context.Context, node stmt.Key) (bool, error) {
	nodes, err := c.API().Nodes(ctx)
	nodes = slices.DeleteFunc(nodes, func(n api.Node) bool { return n.Key != node && (!node.IsZero() || n.Live == "dead") })
	return len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n api.Node) bool { return !n.Supports(plan.FeatureRestores) }), err
}

func (c *Client) anyNodeRestoresDisks(ctx context.Context) (bool, error) {
	nodes, err := c.API().Nodes(ctx)
	return slices.ContainsFunc(nodes, func(n api.Node) bool { return n.Live != "dead" && n.Supports(plan.FeatureDiskCopies) }), err
}

// prepareInstance creates the instance, or completes one that an interrupted restore has left. Its
// app cannot start before it has the data.
func (j *restoreJob) prepareInstance(ctx context.Context) error {
	p, only := j.plan, stmt.Key{}
	if p.deleted != nil {
		only = p.deleted.node
	}
	inSpec, err := j.carryOutRestores(ctx, only)
	saved, withDisk := cmp.Or(p.Source.Settings, &backup.Settings{}), p.Source.DiskBytes > 0 && p.target.Scope != ScopeVolumes
	isPlaced := len(saved.Labels)+len(saved.Operators)+len(p.target.Labels.Set) > 0 || saved.Region != "" || p.target.Region != nil || p.target.On != nil
	if err == nil && !inSpec && withDisk && (!isPlaced || p.Source.NoVolumes) { // keep it off the nodes that would leave the disk out
		inSpec, err = j.anyNodeRestoresDisks(ctx)
	}
	if err != nil {
		return err
	}
	inSpec = inSpec || p.from != nil // every node that runs confidential guests can
	mark := func(s *crdt.Spec) {
		if inSpec && p.files == nil && s.Env[guest.VolumesVariable] == "" {
			j.nameRestore(s)
			s.Labels = Edits{Set: map[string]string{plan.RestoresLabel: plan.RestoresRun}}.ApplyTo(s.Labels)
		} else {
			delete(s.Restores, p.Slot)
			s.Env = j.waitingVariables().ApplyTo(s.Env)
		}
	}
	if j.inst.ID != "" {
		return j.resumeInstance(ctx, mark)
	}
	spec := crdt.Spec{
		Name: p.Name, Phase: crdt.PhaseRunning, Replicas: max(p.Source.Replicas, 1), Env: p.Source.Env,
		Labels: saved.Labels, Region: saved.Region, Operators: saved.Operators, HeldFor: p.HeldFor, Replicate: saved.Replicate, Copies: saved.Copies, Grant: p.grant,
	}
	r := ShipRequest{Spec: &spec, Secrets: p.secrets, Settings: Settings{
		Env: p.target.Env, Labels: p.target.Labels, Region: p.target.Region, SSHKeys: saved.SSHKeys, Voters: Voters{Count: saved.Voters},
		Replicate: p.target.Replicate, On: p.target.On,
	}}
	r.Domains = owndomain.ForRestore(ctx, saved.Domains, p.Source.Name, p.Name)
	if saved.Hosts != "" {
		hostChoice{keys: saved.Operators, isAny: saved.Hosts == backup.HostsAny}.apply(&spec)
	}
	if p.deleted != nil {
		p.hosts.apply(&spec)
		r.Nodes, r.On = []stmt.Key{only}, nil
	}
	if r.Pack, err = cid.Decode(p.Source.Pack); err != nil {
		return err
	}
	return j.WithStore(ctx, func(s *store.Store) error {
		root, err := j.EnsurePack(ctx, s, r.Pack)
		if err != nil {
			return err
		}
		SetSpecPack(&spec, r.Pack, root)
		spec.JobsPaused = saved.JobsPaused || p.Name != p.Source.Name // a copy must not send the invoices again
		jobspec.Replace(&spec, saved.Jobs)
		if withDisk { // it may have outgrown its pack
			spec.DiskBytes = max(spec.DiskBytes, p.Source.DiskBytes+root.Run.VolumeBytes())
		}
		if mark(&spec); len(spec.Restores) > 0 {
			holdOtherReplicas(&spec)
		}
		shipped, err := j.Ship(ctx, r)
		if errors.Is(err, ErrNameTaken) {
			return usererr.Errorf(api.ExitFailed, "another command has created %s in the meantime; nothing was restored", p.Name).Hint("run the same command again")
		}
		if j.inst = (api.Instance{ID: shipped.ID, Name: p.Name}); err == nil {
			progress.Note(ctx, KindRestore, "%s starts its app once its volumes are restored; if this command is interrupted, run it again", p.Name)
		}
		return err
	})
}

// notBegun is the restore of a replica that waits for a backup of its own.
var notBegun = crdt.Restore{ID: "not-begun"}

// maxHeldKeys leaves room for the other keys of a spec.
const maxHeldKeys = crdt.MaxOps - 24

// holdOtherReplicas keeps the replicas that a backup does not contain from starting empty.
func holdOtherReplicas(s *crdt.Spec) {
	if s.Partition == crdt.PartitionFence { // the others are standbys, which have no volumes
		return
	}
	for slot := range s.Replicas {
		if _, named := s.Restores[slot]; !named && len(s.Restores)+len(s.Env)+len(s.Labels) < maxHeldKeys {
			s.Restores[slot] = notBegun
		}
	}
}

// waitingSlots returns the replicas whose restore has not begun.
func waitingSlots(s crdt.Spec) (slots []int) {
	for slot := range s.Replicas {
		if s.Restores[slot] == notBegun {
			slots = append(slots, slot)
		}
	}
	return slots
}

// warnOtherReplicas tells what becomes of the replicas that a restore has not filled.
func (j *restoreJob) warnOtherReplicas(ctx context.Context) {
	i, others := j.inst, countWantedSlots(j.inst)-1
	if len(j.waiting) > 0 {
		progress.Warn(ctx, KindRestore, "each replica has its own volumes; %s/%d and any others without data wait for theirs\n"+
			"hint: restore a backup into each: form restore FILE --name %[1]s/%[2]d\nhint: or start them empty: form manage start %[1]s", i.Name, j.waiting[0])
	}
	if j.plan.Instance.ID == "" && len(j.waiting) < others {
		progress.Warn(ctx, KindRestore, "only %s/%d has the data; %s started with empty volumes", i.Name, j.plan.Slot, phrase.Count(others-len(j.waiting), "other replica"))
	}
}

// resumeInstance applies the options of this restore to a waiting instance. The command that created
// the instance has decided which of the source's secrets it gets. Only an older form has not.
func (j *restoreJob) resumeInstance(ctx context.Context, mark func(*crdt.Spec)) error {
	w, err := j.newSecretWriter(ctx, j.inst)
	if err != nil {
		return err
	}
	spec, _ := FindSpec(w.author, j.inst.ID)
	to := j.plan.target
	undecided := len(spec.Restores)+len(spec.HeldFor)+len(w.author.Secrets(spec.ID)) == 0
	secrets := slices.DeleteFunc(slices.Clone(j.plan.secrets), func(s Secret) bool {
		_, isPublic := spec.Env[s.Name]
		return (!undecided || isPublic) && !slices.ContainsFunc(to.Secrets, func(given Secret) bool { return given.provides(s.Name) })
	})
	raws, err := w.sealAll(secrets)
	if err == nil {
		err = w.submit(ctx, raws)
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
			err = j.Update(ctx, i, Settings{Replicate: to.Replicate, On: to.On, KeepSSHKeys: true})
		}
		if err != nil {
			return err
		}
	}
	return j.changeWithSecrets(ctx, j.inst, func(s *crdt.Spec, have []crdt.Secret) {
		Settings{Env: to.Env, Labels: to.Labels, Region: to.Region, KeepSSHKeys: true}.change(s)
		if undecided {
			s.HeldFor = j.plan.HeldFor
		} else if len(secrets) > 0 {
			updateHold(s, have, withAllVariables(nil, to.AllVariables))
		}
		mark(s)
	})
}

func (j *restoreJob) nameRestore(s *crdt.Spec) {
	if s.Restores == nil {
		s.Restores = map[int]crdt.Restore{}
	}
	if begun := s.Restores[j.plan.Slot]; begun.ID == j.entry.ID {
		j.entry.On = cmp.Or(j.entry.On, begun.On)
	}
	s.Restores[j.plan.Slot] = j.entry
}
