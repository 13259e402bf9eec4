package guests

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
)

// SharedVMs refuses checkpoints to an owner whose files exceed its share of the disk. Placement counts only
// the sizes of disks, and each checkpoint can be as large as those.
type SharedVMs struct {
	*vmhost.Manager
	Share     func(owner stmt.Key) uint64 // in bytes; 0: no limit
	HasLimits bool                        // whether any owner has one
}

// checkRoom always allows a replica's only checkpoint, so that its owner can back it up and leave.
func (v SharedVMs) checkRoom(id string) error {
	if !v.HasLimits { // the measurement reads the folders of all replicas
		return nil
	}
	all, _ := v.MeasureStorage() // an unreadable file of another replica is no reason to refuse
	at := slices.IndexFunc(all, func(s vmhost.Storage) bool { return s.VM == id })
	if at < 0 {
		return nil // it has no files, so there is nothing to copy
	}
	owner, err := stmt.ParseKey(all[at].Owner)
	if err != nil || v.Share(owner) == 0 { // a stored definition may lack the owner
		return nil
	}
	var used uint64
	for _, s := range all {
		if s.Owner == all[at].Owner {
			used += s.InUse + s.Standby + s.Retained
		}
	}
	if used <= v.Share(owner) {
		return nil
	}
	if existing, err := v.Checkpoints(id); err != nil || len(existing) == 0 {
		return err
	}
	return fmt.Errorf("your disks and checkpoints take %s on this node, and its operator allows one owner %s; delete checkpoints first",
		phrase.Bytes(used), phrase.Bytes(v.Share(owner)))
}

// TakeCheckpoint is like that of the Manager, within the owner's share.
func (v SharedVMs) TakeCheckpoint(ctx context.Context, id, name, why string) error {
	if err := v.checkRoom(id); err != nil {
		return err
	}
	return v.Manager.TakeCheckpoint(ctx, id, name, why)
}

// TakeCheckpointWithDisk is like that of the Manager, within the owner's share.
func (v SharedVMs) TakeCheckpointWithDisk(ctx context.Context, id, name, why string) error {
	if err := v.checkRoom(id); err != nil {
		return err
	}
	return v.Manager.TakeCheckpointWithDisk(ctx, id, name, why)
}

// ReceiveCheckpoint is like that of the Manager, within the owner's share.
func (v SharedVMs) ReceiveCheckpoint(ctx context.Context, id, name, why string, r io.Reader) error {
	if err := v.checkRoom(id); err != nil {
		return err
	}
	return v.Manager.ReceiveCheckpoint(ctx, id, name, why, r)
}
