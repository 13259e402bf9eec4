package main

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm"
	"github.com/formthefog/formation/internal/node/backupjobs"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/text/phrase"
)

// diskShare returns the bytes of disk that the operator allows an owner, or 0 for no limit.
func (d *formd) diskShare(owner stmt.Key) uint64 {
	perOwner, _ := config.ParseShare(d.cfg.MaxPerOwner) // Validate has checked it
	if slices.Contains(d.accept.currentOperators(), owner) {
		return 0
	}
	return perOwner.Disk
}

// sharedVMs refuses checkpoints to an owner whose files exceed its share of the disk. Placement counts only
// the sizes of disks, and each checkpoint can be as large as those.
type sharedVMs struct {
	*fogvm.Manager
	share     func(owner stmt.Key) uint64 // in bytes; 0: no limit
	hasLimits bool
}

func (d *formd) sharedVMs() sharedVMs { return sharedVMs{d.vms, d.diskShare, d.cfg.MaxPerOwner != ""} }

// checkRoom always allows a replica's only checkpoint, so that its owner can back it up and leave.
func (v sharedVMs) checkRoom(id string) error {
	if !v.hasLimits { // the measurement reads the folders of all replicas
		return nil
	}
	all, _ := v.MeasureStorage() // an unreadable file of another replica is no reason to refuse
	at := slices.IndexFunc(all, func(s fogvm.Storage) bool { return s.VM == id })
	if at < 0 {
		return nil // it has no files, so there is nothing to copy
	}
	owner, err := stmt.ParseKey(all[at].Owner)
	if err != nil || v.share(owner) == 0 { // a VM of the first version has no recorded owner
		return nil
	}
	var used uint64
	for _, s := range all {
		if s.Owner == all[at].Owner {
			used += s.InUse + s.Standby + s.Retained
		}
	}
	if used <= v.share(owner) {
		return nil
	}
	if existing, err := v.Checkpoints(id); err != nil || len(existing) == 0 {
		return err
	}
	return fmt.Errorf("your disks and checkpoints take %s on this node, and its operator allows one owner %s; delete checkpoints first", phrase.Bytes(used), phrase.Bytes(v.share(owner)))
}

func (v sharedVMs) TakeCheckpoint(ctx context.Context, id, name, why string) error {
	if err := v.checkRoom(id); err != nil {
		return err
	}
	return v.Manager.TakeCheckpoint(ctx, id, name, why)
}

func (v sharedVMs) TakeCheckpointWithDisk(ctx context.Context, id, name, why string) error {
	if err := v.checkRoom(id); err != nil {
		return err
	}
	return v.Manager.TakeCheckpointWithDisk(ctx, id, name, why)
}

func (v sharedVMs) ReceiveCheckpoint(ctx context.Context, id, name, why string, r io.Reader) error {
	if err := v.checkRoom(id); err != nil {
		return err
	}
	return v.Manager.ReceiveCheckpoint(ctx, id, name, why, r)
}

// refuseFolder fails if an instance may not add backups to the node's folders, which count towards no
// limit. An operator who names the folder has offered it.
func (d *formd) refuseFolder(s *crdt.Spec) error {
	_, isRefused := d.accept.refusalOf(s)
	isLimited := d.diskShare(s.Owner) > 0 || s.OwnerIsPublic && !slices.Contains(d.accept.currentOperators(), s.Owner)
	switch {
	case isRefused:
		return fmt.Errorf("%w: it refuses this app; use s3://BUCKET/PATH, or form backup", backupjobs.ErrNotAllowed)
	case isLimited && d.cfg.BackupDir == "":
		return fmt.Errorf("%w: it keeps no backups of strangers; use s3://BUCKET/PATH, or have the operator set backup-dir", backupjobs.ErrNotAllowed)
	}
	return nil
}
