// Package backups makes, schedules, lists and verifies backups.
//
// It never replaces an instance's data; package restore does.
package backups

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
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
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// Request asks for a backup of one replica.
type Request struct {
	Instance    client.Ref
	To          io.Writer
	NoBase      bool // omit the pack's base
	NoSecrets   bool // record only the names of the secrets
	VolumesOnly bool // omit the replica's disk
}

// Backup describes a backup that was written.
type Backup struct {
	backup.Manifest
	VolumeBytes, ChangedBytes int64 // of the volumes and of the disk, before compression
	// Complete is true if Request.To has the whole backup. It may be true beside an error
	// from the clean-up on the node.
	Complete bool
}

// Create writes a replica's volumes, with the instance's pack, settings and secrets, encrypted to
// the owner. For a single replica it includes the disk. The app keeps running.
func Create(ctx context.Context, c *client.Client, r Request) (done Backup, err error) {
	err = c.WithStore(ctx, func(s *store.Store) error {
		from, err := TakeSnapshot(ctx, c, s, r.Instance, r.NoSecrets, r.VolumesOnly, "backup")
		if err != nil {
			return err
		}
		var opts []store.ExportOption
		if r.NoBase {
			opts = append(opts, store.WithoutBase())
		}
		step := progress.Start(ctx, client.KindBackup, "reading the data of "+from.Instance.Name)
		defer step.Done()
		if err := ReadSnapshot(ctx, c, from, func(sizes api.VolumesReply, disks io.Reader) error {
			done.Manifest, done.VolumeBytes, done.ChangedBytes = from.Manifest, sizes.Size, sizes.DiskSize
			export := func(w io.Writer) error { return s.Export(ctx, from.pack, w, opts...) }
			return backup.WriteDisks(r.To, from.Instance.Owner, from.Manifest, export, sizes.DiskSize, sizes.Size, disks)
		}); err != nil {
			return err
		}
		done.Complete = true
		return DropSnapshots(ctx, c, from.Instance, from.Replica, from.Checkpoint)
	})
	return done, err
}

// Snapshot is an instance at one moment: a checkpoint on its node, and what a backup says about it.
type Snapshot struct {
	Instance   api.Instance
	Replica    api.Replica
	pack       cid.Cid
	Checkpoint string
	Manifest   backup.Manifest
}

// TakeSnapshot makes the checkpoint that a backup or a clone reads. verb names the command in errors.
func TakeSnapshot(ctx context.Context, c *client.Client, s *store.Store, h client.Ref, noSecrets, volumesOnly bool, verb string) (from Snapshot, err error) {
	i, h, err := c.Find(ctx, h)
	if err != nil {
		return from, err
	}
	if err := cmp.Or(c.RequireOwner(i), client.RequireOneReplica(i, h, verb)); err != nil {
		return from, err
	}
	au, _, err := c.LoadSpec(ctx, i)
	if err != nil {
		return from, err
	}
	isLimited, err := checkBackupKey(c, au, i, noSecrets, verb)
	if err != nil {
		return from, err
	}
	serving, err := edit.LoadServing(ctx, c, au, i)
	if err != nil {
		return from, err
	}
	spec, sealed, lacking := serving.Spec, serving.Secrets, serving.Lacking
	from.Instance, from.Manifest = i, backup.Describe(spec, max(h.Slot, 0))
	from.Manifest.Settings.SecretNames = append(from.Manifest.Settings.SecretNames, lacking...)
	if len(lacking) > 0 && !noSecrets {
		progress.Warn(ctx, client.KindBackup,
			"the undone release of %s replaced secrets, and only the machine that shipped it has the values in use; the copy's app waits until you set: %s",
			i.Name, strings.Join(storerun.DescribeSecrets(lacking), ", "))
	}
	if err := addStatements(ctx, c, &from.Manifest, spec, !noSecrets); err != nil {
		return from, err
	}
	if from.pack, err = cid.Decode(spec.Pack); err != nil {
		return from, err
	}
	root, err := packs.Ensure(ctx, c, s, from.pack)
	if err != nil {
		return from, err
	}
	hasVolumes := len(root.Run.Volumes) > 0
	if !hasVolumes && volumesOnly {
		return from, nothingToCopy(i, checkpoints.Omission{Why: "--volumes-only omits it"})
	}
	if appinfo.AwaitsData(spec, i, from.Manifest.Slot) {
		return from, usererr.Errorf(api.ExitFailed, "%s has no data yet, because its restore has not finished", i.Name).Hint("{form status %s}", i.Name)
	}
	var values []backup.Secret
	if isLimited { // it can read only their names
		for _, s := range sealed {
			if edit.IsGuestSecret(s.Name) {
				values = append(values, backup.Secret{Name: s.Name, Env: s.Env})
			}
		}
		sealed = nil
	}
	secrets, err := edit.OpenSecrets(c, sealed)
	if err != nil {
		return from, err
	}
	for _, s := range secrets {
		values = append(values, backup.Secret{Name: s.Name, Env: s.Env, Value: s.Value})
	}
	if !noSecrets && !isLimited {
		if s, err := LoadSchedule(ctx, c, i); err != nil {
			return from, err
		} else if s.Instance != "" {
			from.Manifest.Schedule = &s
		}
	}
	if err := from.Manifest.AddSecrets(values, !noSecrets); err != nil { // the data matters more than the names
		progress.Warn(ctx, client.KindBackup, "the backup cannot name the secret variables of %s: %v", i.Name, err)
	}
	if from.Replica, err = c.VolumeReplica(ctx, i, from.Manifest.Slot); err != nil {
		return from, err
	}
	if !hasVolumes {
		if why, err := checkpoints.WhyNoDisk(ctx, c, i, from.Replica); err != nil || why != "" {
			return from, cmp.Or(err, nothingToCopy(i, checkpoints.Omission{Why: why}))
		}
	}
	step := progress.Start(ctx, client.KindBackup, "saving the data of "+i.Name)
	defer step.Done()
	if err := makeRoomForSnapshot(ctx, c, i, from.Replica); err != nil {
		return from, err
	}
	// The checkpoint is kept, so that the next backup copies only the changes.
	from.Checkpoint = checkpoints.StampedName(backupPrefix, from.Manifest.Made)
	saved, noDisk, err := checkpoints.Take(ctx, c, i, from.Replica, from.Checkpoint, "form "+verb, volumesOnly)
	if err != nil {
		return from, err
	}
	if !hasVolumes && saved.DiskBytes == 0 {
		return from, nothingToCopy(i, noDisk)
	}
	from.Manifest.DiskBytes, from.Manifest.NoVolumes = saved.DiskBytes, saved.DiskBytes > 0 && saved.Bytes == 0
	checkpoints.WarnLeftOut(ctx, verb, i.Name, noDisk)
	return from, nil
}

func nothingToCopy(i api.Instance, noDisk checkpoints.Omission) error {
	if noDisk.Hint == nil {
		noDisk.Hint = advice.Plain("declare its data folders in the Formfile, for example: VOLUME /var/lib/postgresql")
	}
	return usererr.Errorf(api.ExitFailed, "%s has no volumes to back up, and its disk is left out, because %s", i.Name, noDisk.Why).
		Hint("%s", noDisk.Hint).
		Hint("to save its software: {form pack export %s -o %s.car}", i.Pack, i.Name)
}

// ReadSnapshot calls use with the disks of a snapshot and their sizes.
func ReadSnapshot(ctx context.Context, c *client.Client, from Snapshot, use func(sizes api.VolumesReply, disks io.Reader) error) error {
	disk, err := c.Volumes(ctx, from.Replica.Node, api.VolumesRequest{
		Instance: from.Instance.ID, Slot: from.Replica.Slot, Checkpoint: from.Checkpoint, WithDisk: from.Manifest.DiskBytes > 0,
	})
	if err == nil {
		defer disk.Close() // read-only
		stop := context.AfterFunc(ctx, func() { disk.Close() })
		defer stop()
		var reply api.VolumesReply
		if err = cmp.Or(api.ReadHeader(disk, &reply), reply.Err()); err == nil {
			err = use(reply, disk)
		}
	}
	switch {
	case err == nil:
		return nil
	case ctx.Err() == nil && (errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)):
		return usererr.Errorf(api.ExitFailed, "the connection to %s ended before the data of %s was read", c.NodeName(ctx, from.Replica.Node), from.Instance.Name).
			Hint("run the same command again")
	}
	return errors.Join(err, ctx.Err())
}

// checkBackupKey refuses a limited key, unless it has the scope all and needs to decrypt no secret.
func checkBackupKey(c *client.Client, au *crdt.Author, i api.Instance, noSecrets bool, verb string) (isLimited bool, _ error) {
	refusal := c.RequireOwnersKey(verb)
	key, err := c.Key()
	if refusal == nil || err != nil {
		return false, err
	}
	switch d, _ := client.FindDevice(au, stmt.KeyOf(key)); {
	case verb != "backup" || !d.MayUseVolumes():
		return true, refusal
	case !noSecrets && len(au.Secrets(i.ID)) > 0:
		return true, usererr.Errorf(api.ExitNotAllowed, "only the owner's own key can decrypt the secrets of %s", i.Name).Hint("add --no-secrets")
	}
	return true, nil
}

// backupPrefix starts the name of each checkpoint that a backup or clone creates.
const backupPrefix = "backup-"

// backupReadDelay is the longest time between creating a backup's checkpoint and reading it.
const backupReadDelay = 10 * time.Second

// maxSnapshots is how many of a replica's checkpoints backups and clones take, if they run one after another.
const maxSnapshots = 8

// makeRoomForSnapshot deletes what earlier backups have left. If too many of those are recent, it waits until they may go.
func makeRoomForSnapshot(ctx context.Context, c *client.Client, i api.Instance, r api.Replica) error {
	left, err := dropOldSnapshots(ctx, c, i, r, "")
	if err != nil || left < maxSnapshots {
		return err
	}
	if !wakeup.Sleep(ctx, backupReadDelay) {
		return ctx.Err()
	}
	return DropSnapshots(ctx, c, i, r, "")
}

// DropSnapshots deletes the checkpoints of earlier backups, except the one named keep ("" means the
// latest). It also keeps very recent ones, which another backup may be about to read.
func DropSnapshots(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, keep string) error {
	_, err := dropOldSnapshots(ctx, c, i, r, keep)
	return err
}

func dropOldSnapshots(ctx context.Context, c *client.Client, i api.Instance, r api.Replica, keep string) (left int, _ error) {
	list, err := checkpoints.FindNamed(ctx, c, i, r, backupPrefix)
	if err != nil {
		return 0, err
	}
	if keep == "" {
		for _, d := range list {
			keep = max(keep, d.Name) // the names sort by time
		}
	}
	for _, d := range list {
		if d.Name == keep || d.Since != nil && time.Since(*d.Since) < backupReadDelay {
			left++
			continue
		}
		if err := checkpoints.Request(ctx, c, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: d.Name}); err != nil {
			return 0, err
		}
	}
	return left, nil
}

// addStatements adds the owner's statements about a confidential instance to its backup.
func addStatements(ctx context.Context, c *client.Client, m *backup.Manifest, spec appspec.Spec, withSecrets bool) error {
	if !spec.IsConfidential() {
		return nil
	}
	network, err := c.Network(ctx)
	if err = cmp.Or(err, c.RequireCurrent(spec)); err != nil {
		return err
	}
	raws, err := c.API().OwnerStatements(ctx, spec.Owner)
	if err != nil {
		return err
	}
	if !withSecrets {
		raws = client.WithoutSecrets(network, raws)
	}
	state := crdt.NewState(network, stmt.Key{}, crdt.NewModel())
	for _, raw := range raws {
		_, _ = state.Apply(raw, time.Time{}) // a peer may send stale statements
	}
	doc, err := appspec.ParseDocID(spec.ID)
	if err != nil {
		return err
	}
	m.SetConfidential(spec, network, state.GrantStatements(doc, nil))
	_, _, err = m.SignedSpec(spec.Owner) // or the backup could never be restored
	return err
}
