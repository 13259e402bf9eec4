package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/backups/backup"
	"github.com/formthefog/formation/internal/backups/series"
	"github.com/formthefog/formation/internal/node/backupjobs"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/protocol/history"
	"github.com/formthefog/formation/internal/protocol/sitepass"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// nodeBackups connects the scheduled backups to the node's state, VMs, packs and secrets.
type nodeBackups struct {
	*backupjobs.Service
	d      *formd
	places backupjobs.Places
}

func (d *formd) openBackups() error {
	egress, err := config.ParseNetworks(d.cfg.AllowEgress)
	networks, networksErr := config.ParseBackupNetworks(d.cfg.BackupNetworks)
	if err := cmp.Or(err, networksErr); err != nil {
		return usageProblem(err)
	}
	b := &nodeBackups{d: d, places: backupjobs.Places{
		Dir: cmp.Or(d.cfg.BackupDir, d.dataPath("backups")), MakeDir: d.cfg.BackupDir == "", Networks: networks,
		GuestsReach: func(to netip.Addr) (bool, error) { return fogvm.GuestsMayReach(to, egress) },
	}}
	if d.cfg.BackupDir == config.Off {
		b.places.Dir = ""
	}
	b.Service = backupjobs.New(backupjobs.Config{
		Key: d.id.Key, File: d.dataPath("backups.json"), Places: b.places, Host: b, Replicas: b.listReplicas, Logger: d.log.With("part", "backups"),
		OnEvent: func(r backupjobs.Replica, kind, text string) {
			d.recorder.record(history.PastEvent{Kind: kind, Text: text, Instance: r.Spec.ID, Name: r.Spec.Name, Owner: r.Spec.Owner, Slot: r.Slot})
		},
	})
	d.backups = b
	return nil
}

func (b *nodeBackups) run(ctx context.Context) error {
	views := b.d.state.Watch(ctx)
	go func() {
		for range views {
			b.Kick()
		}
	}()
	return b.Run(ctx)
}

// findClaim returns this node's claim on a slot.
func (b *nodeBackups) findClaim(v *crdt.View, instance string, slot int) (crdt.Claim, bool) {
	claims := v.Claims(instance)
	if at := slices.IndexFunc(claims, func(c crdt.Claim) bool { return c.Node == b.d.id.nodeKey() && c.Slot == slot }); at >= 0 {
		return claims[at], true
	}
	return crdt.Claim{}, false
}

func (b *nodeBackups) listReplicas() (list []backupjobs.Replica, known bool) {
	if !b.d.rec.Deciding() {
		return nil, false
	}
	v := b.d.state.View()
	for _, vm := range b.d.vms.List() {
		instance := vm.ID[:max(0, strings.LastIndexByte(vm.ID, '-'))]
		slot, _ := slotOf(vm.ID, instance)
		spec, exists := v.Instance(instance)
		if !exists || slot >= spec.Replicas {
			continue
		}
		r := backupjobs.Replica{VM: vm.ID, Spec: spec, Slot: slot, Secret: b.d.secrets.BackupsSecret(instance), NoFolder: b.d.refuseFolder(&spec)}
		schedule, err := backup.ParseSchedule(r.Secret, instance)
		if err != nil && spec.Backups == (crdt.Backups{}) { // only the secret can tell whether the owner has ended the schedule
			continue
		}
		r.Restored, r.HasVolumes = vm.Restored != "", vm.Size.VolumeBytes > 0
		r.BeganHere = !spec.HasCopies() && !r.Restored
		claim, isClaimed := b.findClaim(v, instance, slot)
		r.Waits = whyBackupWaits(spec, claim, vm, schedule.Project != nil)
		if !isClaimed || vm.Why.Code == codes.AwaitsCopy || !b.d.rec.WorldOf(v).Keeps(&spec, b.d.id.nodeKey()) {
			r.Waits = "another node may have newer data"
		}
		list = append(list, r)
	}
	return list, true
}

// whyBackupWaits returns "" if the holder of a replica can back it up now.
func whyBackupWaits(spec crdt.Spec, claim crdt.Claim, vm fogvm.Status, isProject bool) string {
	// A replica with data of its own may never get that of a restore, so its backups go on.
	restore, floor := spec.Restores[claim.Slot].ID, spec.RestoreFloor(claim.Slot)
	hasData := vm.HasVolumes || vm.Size.VolumeBytes == 0 && vm.HasData
	isOutdated := floor > 0 && claim.Generation >= floor
	switch {
	case restore != "" && restore != vm.Restored && (!hasData || isOutdated) || vm.Why.Code == codes.AwaitsData:
		return "its restore has not finished"
	case vm.Restored != "" && vm.Phase == fogvm.Launching && vm.Launches <= 1 && vm.AgentAt.IsZero(): // only the start puts a restored disk in place
		return "its VM is starting"
	case hasOnlySettings(spec) && isProject:
	case hasOnlySettings(spec):
		return "it has no volumes, and the disks of several replicas are not backed up"
	case !hasData:
		return "it has no data yet"
	}
	return ""
}

func hasOnlySettings(s crdt.Spec) bool { return s.Labels[plan.VolumesLabel] == "" && s.Replicas > 1 }

// CheckpointNames implements backupjobs.Host.
func (b *nodeBackups) CheckpointNames(vm string) (names []string, err error) {
	list, err := b.d.vms.Checkpoints(vm)
	for _, c := range list {
		names = append(names, c.Name)
	}
	return names, err
}

// DropCheckpoint implements backupjobs.Host.
func (b *nodeBackups) DropCheckpoint(vm, name string) error { return b.d.vms.DropCheckpoint(vm, name) }

// Capture implements backupjobs.Host.
func (b *nodeBackups) Capture(ctx context.Context, r backupjobs.Replica, checkpoint, since string) (out backupjobs.Capture, err error) {
	if hasOnlySettings(r.Spec) {
		return b.captureSettings(ctx, r, checkpoint)
	}
	take := b.d.sharedVMs().TakeCheckpointWithDisk
	if r.Spec.Replicas > 1 {
		take = b.d.sharedVMs().TakeCheckpoint
	}
	if err := take(ctx, r.VM, checkpoint, "made for the scheduled backups"); err != nil {
		return out, fmt.Errorf("make a checkpoint: %w", err)
	}
	c, err := b.d.vms.OpenCheckpoint(ctx, r.VM, checkpoint, since)
	if err != nil {
		return out, err
	}
	m, lacks := b.describeReplica(r, c.Checkpoint)
	out = backupjobs.Capture{Source: series.Source{Name: m.Name, Checkpoint: checkpoint, Birth: c.Birth}, Lacks: lacks, Close: c.Close}
	if m.DiskBytes > 0 {
		out.Disks[series.SystemDisk] = c.Disk
	}
	if c.Volumes != nil {
		out.Disks[series.VolumesDisk] = c.Volumes
	}
	if out.Packs, err = b.listPacks(ctx, r.Spec.Owner, m.Pack); err == nil {
		out.Manifest, err = m.Encode()
	}
	if err == nil && m.DiskBytes == 0 && c.Volumes == nil {
		err = errors.New("it has no volumes, and its disk cannot be copied; to mend that: form manage restart " + m.Name)
	}
	if err != nil {
		return backupjobs.Capture{}, errors.Join(err, c.Close())
	}
	return out, nil
}

// captureSettings is Capture for a replica that has no data to back up.
func (b *nodeBackups) captureSettings(ctx context.Context, r backupjobs.Replica, checkpoint string) (out backupjobs.Capture, err error) {
	m, lacks := b.describeReplica(r, fogvm.Checkpoint{})
	m.NoVolumes = true
	out = backupjobs.Capture{Source: series.Source{Name: m.Name, Checkpoint: checkpoint}, Lacks: lacks, Close: func() error { return nil }}
	if out.Packs, err = b.listPacks(ctx, r.Spec.Owner, m.Pack); err == nil {
		out.Manifest, err = m.Encode()
	}
	return out, err
}

// describeReplica returns the manifest of a checkpoint's backup, and what that backup lacks.
func (b *nodeBackups) describeReplica(r backupjobs.Replica, c fogvm.Checkpoint) (m backup.Manifest, lacks string) {
	v := b.d.state.View()
	spec, exists := v.Instance(r.Spec.ID)
	if !exists {
		spec = r.Spec
	}
	// The data belongs to the release that serves.
	claim, _ := b.findClaim(v, spec.ID, r.Slot)
	previous, isPrevious := policy.Previous(&spec)
	if isPrevious = isPrevious && (spec.WhyUndone(&claim) != "" || c.Pack == previous.Pack && c.Pack != spec.Pack); isPrevious {
		spec = previous
	}
	var gaps []string
	m = backup.Describe(spec, r.Slot)
	if schedule, err := backup.ParseSchedule(r.Secret, spec.ID); err == nil { // no backup begins with another value
		m.Schedule, m.Restored = &schedule, schedule.Restored
	}
	if m.Restored.IsZero() && r.Restored { // the owner has set the schedule after the restore
		m.Restored = m.Made
	}
	if m.Pack = cmp.Or(c.Pack, m.Pack); c.DiskBytes > 0 && c.Pack != "" {
		m.DiskBytes, m.NoVolumes = c.DiskBytes, c.Bytes == 0
	} else if spec.Replicas == 1 {
		gaps = append(gaps, "the changed files outside the volumes, until the VM starts again")
	}
	if spec.IsConfidential() { // the statements have the secrets too, encrypted to the owner
		m.SetConfidential(spec, v.Network(), b.d.state.GrantStatements(spec.ID, nil))
		return m, strings.Join(gaps, "; ")
	}
	var secrets []backup.Secret
	values := b.d.secrets.SecretsOfRelease(spec.ID, isPrevious)
	for _, s := range values {
		secrets = append(secrets, backup.Secret{Name: s.Name, Env: s.Env, Value: s.Value})
	}
	if values == nil { // a restore then holds the app until the owner has set them
		for _, s := range v.Secrets(spec.ID) {
			if name := storerun.NeededSecret(s.Name, s.Env); s.Name != crdt.BackupsSecret && !slices.Contains(m.Settings.SecretNames, name) {
				m.Settings.SecretNames = append(m.Settings.SecretNames, name)
			}
		}
		if len(m.Settings.SecretNames) > len(spec.HeldFor) {
			gaps = append(gaps, "the values of the secrets, which the node does not have")
		}
	}
	if err := m.AddSecrets(backup.WithPassword(secrets, b.d.secrets.CurrentValue(spec.ID, sitepass.SecretName)), true); err != nil {
		gaps = append(gaps, "the names of the secret variables")
	}
	return m, strings.Join(gaps, "; ")
}

// listPacks returns a pack and its base apart, so that a release does not store the base again.
func (b *nodeBackups) listPacks(ctx context.Context, owner stmt.Key, pack string) ([]series.Pack, error) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, err
	}
	root, err := b.d.store.Pack(ctx, id)
	if err == nil {
		err = b.d.guard.CheckUse(ctx, owner, id)
	}
	if err != nil {
		return nil, fmt.Errorf("read pack %s: %w", pack, err)
	}
	return []series.Pack{
		{CID: pack, Export: func(w io.Writer) error { return b.d.store.Export(ctx, id, w, store.WithoutBase()) }},
		{CID: root.Base.String(), Export: func(w io.Writer) error { return b.d.store.Export(ctx, root.Base, w) }},
	}, nil
}
