package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/backups/backup"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
	storerun "github.com/formthefog/formation/store/run"
)

// BackupRequest asks for a backup of one replica.
type BackupRequest struct {
	Instance    Ref
	To          io.Writer
	NoBase      bool // omit the pack's base
	NoSecrets   bool // record only the names of the secrets
	VolumesOnly bool // omit the replica's disk
}

// Backup describes a backup that was written.
type Backup struct {
	backup.Manifest
	VolumeBytes, ChangedBytes int64 // of the volumes and of the disk, before compression
	// Complete is true if BackupRequest.To has the whole backup. It may be true beside an error
	// from the clean-up on the node.
	Complete bool
}

// Backup writes a replica's volumes, with the instance's pack, settings and secrets, encrypted to
// the owner. For a single replica it includes the disk. The app keeps running.
func (c *Client) Backup(ctx context.Context, r BackupRequest) (done Backup, err error) {
	err = c.WithStore(ctx, func(s *store.Store) error {
		from, err := c.takeSnapshot(ctx, s, r.Instance, r.NoSecrets, r.VolumesOnly, "backup")
		if err != nil {
			return err
		}
		var opts []store.ExportOption
		if r.NoBase {
			opts = append(opts, store.WithoutBase())
		}
		step := progress.Start(ctx, KindBackup, "reading the data of "+from.inst.Name)
		defer step.Done()
		if err := c.readSnapshot(ctx, from, func(sizes api.VolumesReply, disks io.Reader) error {
			done.Manifest, done.VolumeBytes, done.ChangedBytes = from.manifest, sizes.Size, sizes.DiskSize
			export := func(w io.Writer) error { return s.Export(ctx, from.pack, w, opts...) }
			return backup.WriteDisks(r.To, from.inst.Owner, from.manifest, export, sizes.DiskSize, sizes.Size, disks)
		}); err != nil {
			return err
		}
		done.Complete = true
		return c.dropBackups(ctx, from.inst, from.replica, from.checkpoint)
	})
	return done, err
}

// snapshot is an instance at one moment: a checkpoint on its node, and what a backup says about it.
type snapshot struct {
	inst       api.Instance
	replica    api.Replica
	pack       cid.Cid
	checkpoint string
	manifest   backup.Manifest
}

func (c *Client) takeSnapshot(ctx context.Context, s *store.Store, h Ref, noSecrets, volumesOnly bool, verb string) (from snapshot, err error) {
	i, h, err := c.Find(ctx, h)
	if err != nil {
		return from, err
	}
	if err := cmp.Or(c.RequireOwner(i), requireOneReplica(i, h, verb)); err != nil {
		return from, err
	}
	au, _, err := c.loadSpec(ctx, i)
	if err != nil {
		return from, err
	}
	isLimited, err := c.checkBackupKey(au, i, noSecrets, verb)
	if err != nil {
		return from, err
	}
	serving, err := c.Serving(ctx, au, i)
	if err != nil {
		return from, err
	}
	spec, sealed, lacking := serving.Spec, serving.Secrets, serving.Lacking
	from.inst, from.manifest = i, backup.Describe(spec, max(h.Slot, 0))
	if from.manifest.Settings.SecretNames = append(from.manifest.Settings.SecretNames, lacking...); len(lacking) > 0 && !noSecrets {
		progress.Warn(ctx, KindBackup, "the undone release of %s replaced secrets, and only the machine that shipped it has the values in use; the copy's app waits until you set: %s",
			i.Name, strings.Join(storerun.DescribeSecrets(lacking), ", "))
	}
	if err := c.addStatements(ctx, &from.manifest, spec, !noSecrets); err != nil {
		return from, err
	}
	if from.pack, err = cid.Decode(spec.Pack); err != nil {
		return from, err
	}
	root, err := c.EnsurePack(ctx, s, from.pack)
	if err != nil {
		return from, err
	}
	hasVolumes := len(root.Run.Volumes) > 0
	if !hasVolumes && volumesOnly {
		return from, nothingToCopy(i, "--volumes-only omits it")
	}
	if AwaitsData(spec, i, from.manifest.Slot) {
		return from, usererr.Errorf(api.ExitFailed, "%s has no data yet, because its restore has not finished", i.Name).Hint("form status %s", i.Name)
	}
	var values []backup.Secret
	if isLimited { // it can read only their names
		for _, s := range sealed {
			if isGuestSecret(s.Name) {
				values = append(values, backup.Secret{Name: s.Name, Env: s.Env})
			}
		}
		sealed = nil
	}
	secrets, err := c.openSecrets(sealed)
	if err != nil {
		return from, err
	}
	for _, s := range secrets {
		values = append(values, backup.Secret{Name: s.Name, Env: s.Env, Value: s.Value})
	}
	if !noSecrets && !isLimited {
		if s, err := c.LoadSchedule(ctx, i); err != nil {
			return from, err
		} else if s.Instance != "" {
			from.manifest.Schedule = &s
		}
	}
	if err := from.manifest.AddSecrets(values, !noSecrets); err != nil { // the data matters more than the names
		progress.Warn(ctx, KindBackup, "the backup cannot name the secret variables of %s: %v", i.Name, err)
	}
	if from.replica, err = c.volumeReplica(ctx, i, from.manifest.Slot); err != nil {
		return from, err
	}
	if !hasVolumes {
		if why, err := c.whyNoDisk(ctx, i, from.replica); err != nil || why != "" {
			return from, cmp.Or(err, nothingToCopy(i, why))
		}
	}
	step := progress.Start(ctx, KindBackup, "saving the data of "+i.Name)
	defer step.Done()
	if err := c.dropBackups(ctx, i, from.replica, ""); err != nil { // left by failed backups
		return from, err
	}
	// The checkpoint is kept, so that the next backup copies only the changes.
	from.checkpoint = stampedName(backupPrefix, from.manifest.Made)
	saved, noDisk, err := c.takeCheckpoint(ctx, i, from.replica, from.checkpoint, "form "+verb, volumesOnly)
	if err != nil {
		return from, err
	}
	if saved.DiskBytes > 0 && !c.haveSameFiles(ctx, s, saved.Pack, spec.Pack) {
		saved.DiskBytes, noDisk = 0, "a release is about to replace its disk\nhint: run the command again once that release runs: form status "+i.Name
	}
	if !hasVolumes && saved.DiskBytes == 0 {
		return from, nothingToCopy(i, noDisk)
	}
	from.manifest.DiskBytes, from.manifest.NoVolumes = saved.DiskBytes, saved.DiskBytes > 0 && saved.Bytes == 0
	warnLeftOut(ctx, verb, i.Name, noDisk)
	return from, nil
}

func nothingToCopy(i api.Instance, whyNoDisk string) error {
	why, hint, _ := strings.Cut(whyNoDisk, "\nhint: ")
	return usererr.Errorf(api.ExitFailed, "%s has no volumes to back up, and its disk is left out, because %s", i.Name, why).
		Hint("%s", cmp.Or(hint, "declare its data folders in the Formfile, for example: VOLUME /var/lib/postgresql")).
		Hint("to save its software: form pack export %s -o %s.car", i.Pack, i.Name)
}

// readSnapshot calls use with the disks of a snapshot and their sizes.
func (c *Client) readSnapshot(ctx context.Context, from snapshot, use func(sizes api.VolumesReply, disks io.Reader) error) error {
	disk, err := c.Volumes(ctx, from.replica.Node, api.VolumesRequest{Instance: from.inst.ID, Slot: from.replica.Slot, Checkpoint: from.checkpoint, WithDisk: from.manifest.DiskBytes > 0})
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
		return usererr.Errorf(api.ExitFailed, "the connection to %s ended before the volumes of %s were read", c.NodeName(ctx, from.replica.Node), from.inst.Name).
			Hint("run the same command again")
	}
	return errors.Join(err, ctx.Err())
}

// checkBackupKey refuses a limited key, unless it has the scope all and needs to decrypt no secret.
func (c *Client) checkBackupKey(au *crdt.Author, i api.Instance, noSecrets bool, verb string) (isLimited bool, _ error) {
	refusal := c.requireOwnersKey(verb)
	key, err := c.Key()
	if refusal == nil || err != nil {
		return false, err
	}
	switch d, _ := findDevice(au, stmt.KeyOf(key)); {
	case verb != "backup" || !d.MayUseVolumes():
		return true, refusal
	case !noSecrets && len(au.Secrets(i.ID)) > 0:
		return true, usererr.Errorf(api.ExitNotAllowed, "only the owner's own key can decrypt the secrets of %s", i.Name).Hint("add --no-secrets")
	}
	return true, nil
}

// requireOwnersKey refuses a limited key before it signs anything. Hosts would refuse it later.
func (c *Client) requireOwnersKey(verb string) error {
	key, err := c.Key()
	if err == nil && !c.cfg.ActsFor.IsZero() && c.cfg.ActsFor != stmt.KeyOf(key) {
		return usererr.Errorf(api.ExitNotAllowed, "a %s needs the owner's own key, and this is a limited key", verb).
			Hint(useOwnersKey)
	}
	return err
}

// loadSpec returns an instance's spec from the owner's statements. An older node's api.Instance
// omits the keys that it does not know.
func (c *Client) loadSpec(ctx context.Context, i api.Instance) (*crdt.Author, crdt.Spec, error) {
	au, err := c.LoadAuthorFor(ctx)
	if err != nil {
		return nil, crdt.Spec{}, err
	}
	spec, ok := FindSpec(au, i.ID)
	if !ok {
		err = fmt.Errorf("%s: %w", i.Name, crdt.ErrNotFound)
	}
	return au, spec, err
}

// backupPrefix starts the name of each checkpoint that a backup or clone creates.
const backupPrefix = "backup-"

// backupReadDelay is the longest time between creating a backup's checkpoint and reading it.
const backupReadDelay = 10 * time.Second

// volumeReplica returns the replica that has a slot's volumes. It may be stopped.
func (c *Client) volumeReplica(ctx context.Context, i api.Instance, slot int) (api.Replica, error) {
	copies, _ := i.ProtectionOf(slot) // just after a move, the former holder still has its claim
	at := slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == slot && holdsSlot(r) && r.Node == copies.Holder })
	if at < 0 {
		at = slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == slot && holdsSlot(r) })
	}
	if at < 0 {
		at = slices.IndexFunc(i.Replicas, func(r api.Replica) bool { return r.Slot == slot })
	}
	switch {
	case at < 0:
		return api.Replica{}, usererr.Errorf(api.ExitNotFound, "no node runs %s/%d", i.Name, slot).Hint("form status %s", i.Name)
	case i.Replicas[at].Live == "dead":
		return i.Replicas[at], usererr.Errorf(api.ExitUnreachable, "the volumes of %s/%d are on node %s, which does not answer", i.Name, slot, c.NodeName(ctx, i.Replicas[at].Node)).
			Hint("start that node again")
	}
	return i.Replicas[at], nil
}

func holdsSlot(r api.Replica) bool {
	return r.Live != "dead" && r.Phase != string(crdt.ClaimFailed) && r.Phase != string(crdt.ClaimDraining)
}

// dropBackups deletes the checkpoints of earlier backups, except the one named keep ("" means the
// latest). It also keeps very recent ones, which another backup may be about to read.
func (c *Client) dropBackups(ctx context.Context, i api.Instance, r api.Replica, keep string) error {
	list, err := c.checkpointsNamed(ctx, i, r, backupPrefix)
	if err != nil {
		return err
	}
	if keep == "" {
		for _, d := range list {
			keep = max(keep, d.Name) // the names sort by time
		}
	}
	for _, d := range list {
		if d.Name == keep || d.Since != nil && time.Since(*d.Since) < backupReadDelay {
			continue
		}
		if err := c.RequestCheckpoint(ctx, i, r, api.CheckpointRequest{Verb: api.CheckpointDrop, Name: d.Name}); err != nil {
			return err
		}
	}
	return nil
}
