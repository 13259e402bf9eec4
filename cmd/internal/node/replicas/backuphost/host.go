// Package backuphost gives package backupjobs the replicas of a node, with their data, packs and secrets. It also serves
// the node's folders of backups, each only to its owner.
package backuphost

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/node/replicas/backupjobs"
	"github.com/formthefog/formation/cmd/internal/node/replicas/guests"
	"github.com/formthefog/formation/cmd/internal/node/replicas/reconcile"
	"github.com/formthefog/formation/cmd/internal/node/self/terms"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/backup"
	"github.com/formthefog/formation/cmd/internal/protocol/backups/series"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/history"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// Host connects the scheduled backups to the node's state, VMs, packs and secrets.
type Host struct {
	*backupjobs.Service
	cfg    Config
	places backupjobs.Places
}

// Planner is the part of *reconcile.Reconciler that tells whether this node keeps a replica.
type Planner interface {
	Deciding() bool
	WorldOf(*crdt.View) world.World
}

// Config has the dependencies of a Host.
type Config struct {
	Settings     config.Config
	Key          ed25519.PrivateKey // of the node
	State        *statesync.Replica
	Planner      Planner
	VMs          guests.SharedVMs
	Secrets      *reconcile.SecretStore
	Store        *store.Store
	CheckPackUse func(ctx context.Context, owner stmt.Key, pack cid.Cid) error
	Terms        *terms.Terms
	Record       func(history.PastEvent)
	Logger       *slog.Logger
}

// New makes no backup before Run.
func New(c Config) (*Host, error) {
	egress, err := config.ParseNetworks(c.Settings.AllowEgress)
	networks, networksErr := config.ParseBackupNetworks(c.Settings.BackupNetworks)
	if err := cmp.Or(err, networksErr); err != nil {
		return nil, api.Problemf(api.ExitUsage, "%v", err)
	}
	b := &Host{cfg: c, places: backupjobs.Places{
		Dir: cmp.Or(c.Settings.BackupDir, filepath.Join(c.Settings.Data, "backups")), MakeDir: c.Settings.BackupDir == "", Networks: networks,
		GuestsReach: vmhost.Config{Egress: egress, PublicAddresses: c.Settings.PublicAddresses()}.GuestsMayReach,
	}}
	if c.Settings.BackupDir == config.Off {
		b.places.Dir = ""
	}
	b.Service = backupjobs.New(backupjobs.Config{
		Key: c.Key, File: filepath.Join(c.Settings.Data, "backups.json"), Data: c.Settings.Data, Places: b.places,
		Host: b, Replicas: b.listReplicas, Logger: c.Logger,
		OnEvent: func(r backupjobs.Replica, kind, text string) {
			c.Record(history.PastEvent{Kind: kind, Text: text, Instance: r.Spec.ID, Name: r.Spec.Name, Owner: r.Spec.Owner, Slot: r.Slot})
		},
	})
	return b, nil
}

// Run makes the backups that are due, until ctx ends.
func (b *Host) Run(ctx context.Context) error {
	views := b.cfg.State.Watch(ctx)
	go func() {
		for range views {
			b.Kick()
		}
	}()
	return b.Service.Run(ctx)
}

// findClaim returns this node's claim on a slot.
func (b *Host) findClaim(v *crdt.View, instance string, slot int) (crdt.Claim, bool) {
	return lists.Find(v.Claims(instance), func(c crdt.Claim) bool { return c.Node == stmt.KeyOf(b.cfg.Key) && c.Slot == slot })
}

func (b *Host) listReplicas() (list []backupjobs.Replica, known bool) {
	if !b.cfg.Planner.Deciding() {
		return nil, false
	}
	v := b.cfg.State.View()
	for _, vm := range b.cfg.VMs.List() {
		instance := vm.ID[:max(0, strings.LastIndexByte(vm.ID, '-'))]
		slot, _ := guests.SlotOf(vm.ID, instance)
		spec, exists := v.Instance(instance)
		if !exists || slot >= spec.Replicas {
			continue
		}
		r := backupjobs.Replica{VM: vm.ID, Spec: spec, Slot: slot, Secret: b.cfg.Secrets.BackupsSecret(instance), NoFolder: b.refuseFolder(&spec)}
		schedule, err := backup.ParseSchedule(r.Secret, instance)
		if err != nil && spec.Backups == (appspec.Backups{}) { // only the secret can tell whether the owner has ended the schedule
			continue
		}
		r.Restored, r.HasVolumes = vm.Restored != "", vm.Size.VolumeBytes > 0
		r.BeganHere = !spec.HasCopies() && !r.Restored
		claim, isClaimed := b.findClaim(v, instance, slot)
		r.Waits = whyBackupWaits(spec, claim, vm, hasOnlySettings(v, spec), schedule.Project != nil)
		if !isClaimed || vm.Why.Code == codes.AwaitsCopy || !b.cfg.Planner.WorldOf(v).Keeps(&spec, stmt.KeyOf(b.cfg.Key)) {
			r.Waits = "another node may have newer data"
		}
		list = append(list, r)
	}
	return list, true
}

// whyBackupWaits returns "" if the holder of a replica can back it up now.
func whyBackupWaits(spec appspec.Spec, claim crdt.Claim, vm vmspec.Status, onlySettings, isProject bool) string {
	// A replica with data of its own may never get that of a restore, so its backups go on.
	restore, floor := spec.Restores[claim.Slot].ID, spec.RestoreFloor(claim.Slot)
	hasData := vm.HasVolumes || vm.Size.VolumeBytes == 0 && vm.HasData
	isOutdated := floor > 0 && claim.Generation >= floor
	switch {
	case restore != "" && restore != vm.Restored && (!hasData || isOutdated) || vm.Why.Code == codes.AwaitsData:
		return "its restore has not finished"
	case vm.Restored != "" && vm.Phase == vmspec.Launching && vm.Launches <= 1 && vm.AgentAt.IsZero(): // only the start puts a restored disk in place
		return "its VM is starting"
	case onlySettings && isProject:
	case onlySettings:
		return "it has no volumes, and none of its replicas reports data on its disk"
	case !hasData:
		return "it has no data yet"
	}
	return ""
}

// savesDisks reports whether the backups of an instance have its disks. Replicas that store nothing need none.
func savesDisks(v *crdt.View, s appspec.Spec) bool {
	return s.Replicas <= 1 || slices.ContainsFunc(v.Claims(s.ID), func(c crdt.Claim) bool { return c.Written == codes.WrittenData })
}

func hasOnlySettings(v *crdt.View, s appspec.Spec) bool {
	return s.Labels[nodelabel.Volumes] == "" && !savesDisks(v, s)
}

// CheckpointNames implements backupjobs.Host.
func (b *Host) CheckpointNames(vm string) ([]string, error) {
	list, err := b.cfg.VMs.Checkpoints(vm)
	return lists.Map(list, func(c vmhost.Checkpoint) string { return c.Name }), err
}

// DropCheckpoint implements backupjobs.Host.
func (b *Host) DropCheckpoint(vm, name string) error { return b.cfg.VMs.DropCheckpoint(vm, name) }

// Capture implements backupjobs.Host.
func (b *Host) Capture(ctx context.Context, r backupjobs.Replica, checkpoint, since string) (out backupjobs.Capture, err error) {
	v := b.cfg.State.View()
	if hasOnlySettings(v, r.Spec) {
		return b.captureSettings(ctx, r, checkpoint)
	}
	take := b.cfg.VMs.TakeCheckpointWithDisk
	if !savesDisks(v, r.Spec) {
		take = b.cfg.VMs.TakeCheckpoint
	}
	if err := take(ctx, r.VM, checkpoint, "made for the scheduled backups"); err != nil {
		return out, fmt.Errorf("make a checkpoint: %w", err)
	}
	c, err := b.cfg.VMs.OpenCheckpoint(ctx, r.VM, checkpoint, since)
	if err != nil {
		return out, err
	}
	m, lacks := b.describeReplica(r, c.Checkpoint)
	out = backupjobs.Capture{Name: m.Name, Checkpoint: checkpoint, Birth: c.Birth, Lacks: lacks, Close: c.Close}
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
		err = errors.New("it has no volumes, and its disk cannot be copied; to mend that: form restart " + m.Name)
	}
	if err != nil {
		return backupjobs.Capture{}, errors.Join(err, c.Close())
	}
	return out, nil
}

// captureSettings is Capture for a replica that has no data to back up.
func (b *Host) captureSettings(ctx context.Context, r backupjobs.Replica, checkpoint string) (out backupjobs.Capture, err error) {
	m, lacks := b.describeReplica(r, vmhost.Checkpoint{})
	m.NoVolumes = true
	out = backupjobs.Capture{Name: m.Name, Checkpoint: checkpoint, Lacks: lacks, Close: func() error { return nil }}
	if out.Packs, err = b.listPacks(ctx, r.Spec.Owner, m.Pack); err == nil {
		out.Manifest, err = m.Encode()
	}
	return out, err
}

// describeReplica returns the manifest of a checkpoint's backup, and what that backup lacks.
func (b *Host) describeReplica(r backupjobs.Replica, c vmhost.Checkpoint) (m backup.Manifest, lacks string) {
	v := b.cfg.State.View()
	spec, exists := v.Instance(r.Spec.ID)
	if !exists {
		spec = r.Spec
	}
	// The data belongs to the release that serves.
	claim, _ := b.findClaim(v, spec.ID, r.Slot)
	previous, isPrevious := reach.Previous(&spec)
	if isPrevious = isPrevious && (claim.WhyUndone(&spec) != "" || c.Pack == previous.Pack && c.Pack != spec.Pack); isPrevious {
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
	m.Pack = cmp.Or(c.Pack, m.Pack)
	if c.DiskBytes > 0 && c.Pack != "" {
		m.DiskBytes, m.NoVolumes = c.DiskBytes, c.Bytes == 0
	} else if savesDisks(v, spec) {
		gaps = append(gaps, "the changed files outside the volumes, until the VM starts again")
	}
	if spec.IsConfidential() { // the statements have the secrets too, encrypted to the owner
		m.SetConfidential(spec, v.Network(), b.cfg.State.GrantStatements(spec.ID, nil))
		return m, strings.Join(gaps, "; ")
	}
	var secrets []backup.Secret
	values := b.cfg.Secrets.SecretsOfRelease(spec.ID, isPrevious)
	for _, s := range values {
		secrets = append(secrets, backup.Secret{Name: s.Name, Env: s.Env, Value: s.Value})
	}
	if values == nil { // a restore then holds the app until the owner has set them
		for _, s := range v.Secrets(spec.ID) {
			if name := storerun.NeededSecret(s.Name, s.Env); s.Name != appspec.BackupsSecret && !slices.Contains(m.Settings.SecretNames, name) {
				m.Settings.SecretNames = append(m.Settings.SecretNames, name)
			}
		}
		if len(m.Settings.SecretNames) > len(spec.HeldFor) {
			gaps = append(gaps, "the values of the secrets, which the node does not have")
		}
	}
	if err := m.AddSecrets(backup.WithPassword(secrets, b.cfg.Secrets.CurrentValue(spec.ID, sitepass.SecretName)), true); err != nil {
		gaps = append(gaps, "the names of the secret variables")
	}
	return m, strings.Join(gaps, "; ")
}

// listPacks returns a pack and its base apart, so that a release does not store the base again.
func (b *Host) listPacks(ctx context.Context, owner stmt.Key, pack string) ([]series.Pack, error) {
	id, err := cid.Decode(pack)
	if err != nil {
		return nil, err
	}
	root, err := b.cfg.Store.Pack(ctx, id)
	if err == nil {
		err = b.cfg.CheckPackUse(ctx, owner, id)
	}
	if err != nil {
		return nil, fmt.Errorf("read pack %s: %w", pack, err)
	}
	return []series.Pack{
		{CID: pack, Export: func(w io.Writer) error { return b.cfg.Store.Export(ctx, id, w, store.WithoutBase()) }},
		{CID: root.Base.String(), Export: func(w io.Writer) error { return b.cfg.Store.Export(ctx, root.Base, w) }},
	}, nil
}

// refuseFolder fails if an instance may not add backups to the node's folders, which count towards no
// limit. An operator who names the folder has offered it.
func (b *Host) refuseFolder(s *appspec.Spec) error {
	_, isRefused := b.cfg.Terms.RefusalOf(s)
	isLimited := b.cfg.Terms.DiskShare(s.Owner) > 0 || s.OwnerIsPublic && !slices.Contains(b.cfg.Terms.Operators(), s.Owner)
	switch {
	case isRefused:
		return fmt.Errorf("%w: it refuses this app; use s3://BUCKET/PATH, or form backup", backupjobs.ErrNotAllowed)
	case isLimited && b.cfg.Settings.BackupDir == "":
		return fmt.Errorf("%w: it keeps no backups of strangers; use s3://BUCKET/PATH, or have the operator set backup-dir", backupjobs.ErrNotAllowed)
	}
	return nil
}
