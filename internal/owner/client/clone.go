package client

import (
	"cmp"
	"context"
	"io"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/usererr"
	"github.com/formthefog/formation/store"
)

// Clone creates an instance with the pack, settings and secrets of another, and with a copy of one
// replica's data, as in a backup. With noSecrets, its app is held until the owner has set other secrets.
func (c *Client) Clone(ctx context.Context, from Ref, to RestoreTarget, noSecrets bool) (done Restored, err error) {
	if !stmt.IsLabel(to.Name) {
		return done, usererr.Errorf(api.ExitUsage, "%.80q is not a valid instance name", to.Name).Hint("use at most 63 lower-case letters, digits and hyphens")
	}
	p := &RestorePlan{target: to}
	if _, err := c.findResumable(ctx, p); err != nil {
		return done, err
	}
	var source snapshot
	if err := c.WithStore(ctx, func(s *store.Store) (err error) {
		source, err = c.takeSnapshot(ctx, s, from, noSecrets, to.Scope == ScopeVolumes, "clone")
		return err
	}); err != nil {
		return done, err
	}
	p.Source, p.Slot = source.manifest, source.manifest.Slot
	if err = c.verifyConfidentialSource(ctx, p); err == nil {
		err = c.planConfidentialRestore(ctx, p)
	}
	if err != nil {
		return done, err
	}
	// The node keeps an open checkpoint readable, even if a backup deletes it meanwhile.
	var restoreErr error
	err = c.readSnapshot(ctx, source, func(sizes api.VolumesReply, disks io.Reader) error {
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
		if restoreErr = c.planNewInstance(ctx, p); restoreErr == nil {
			done, restoreErr = c.ApplyRestore(ctx, p)
		}
		return nil
	})
	if err := cmp.Or(restoreErr, err); err != nil {
		return done, err
	}
	return done, c.dropBackups(ctx, source.inst, source.replica, source.checkpoint)
}
