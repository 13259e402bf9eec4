package restore

import (
	"cmp"
	"context"
	"io"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/data/backups"
	"github.com/formthefog/formation/cmd/internal/owner/data/checkpoints"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/store"
)

// Clone creates an instance with the pack, settings and secrets of another, and with a copy of one
// replica's data, as in a backup. With noSecrets, its app is held until the owner has set other secrets.
func Clone(ctx context.Context, c *client.Client, from client.Ref, to Target, noSecrets bool) (done Result, err error) {
	if !stmt.IsLabel(to.Name) {
		return done, errInvalidName(to.Name)
	}
	p := &Plan{target: to}
	if _, err := findResumable(ctx, c, p); err != nil {
		return done, err
	}
	var source backups.Snapshot
	if err := c.WithStore(ctx, func(s *store.Store) (err error) {
		source, err = backups.TakeSnapshot(ctx, c, s, from, noSecrets, to.Scope == checkpoints.ScopeVolumes, "clone")
		return err
	}); err != nil {
		return done, err
	}
	p.Source, p.Slot = source.Manifest, source.Manifest.Slot
	if err = verifyConfidentialSource(ctx, c, p); err == nil {
		err = planConfidentialRestore(ctx, c, p)
	}
	if err != nil {
		return done, err
	}
	// The node keeps an open checkpoint readable, even if a backup deletes it meanwhile.
	var restoreErr error
	err = backups.ReadSnapshot(ctx, c, source, func(sizes api.VolumesReply, disks io.Reader) error {
		p.writeDisk = func(w io.Writer, withDisk bool) (err error) {
			if withDisk {
				_, err = io.CopyN(w, disks, sizes.DiskSize)
			} else {
				_, err = io.CopyN(io.Discard, disks, sizes.DiskSize)
			}
			if err == nil {
				_, err = io.CopyN(w, disks, sizes.Size)
			}
			return err
		}
		if restoreErr = planNewInstance(ctx, c, p); restoreErr == nil {
			done, restoreErr = Apply(ctx, c, p)
		}
		return nil
	})
	if err := cmp.Or(restoreErr, err); err != nil {
		return done, err
	}
	return done, backups.DropSnapshots(ctx, c, source.Instance, source.Replica, source.Checkpoint)
}
