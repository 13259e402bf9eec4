package disks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/internal/durable"
)

// ErrNoVolumes means that the requested volumes are not available for another VM.
var ErrNoVolumes = errors.New("no volumes of that VM are left on this node")

// TransferVolumes moves another VM's volumes to a VM at its next start. Both must have the same owner, and
// the source VM must have left this host. The replaced volumes become a checkpoint.
func (s *Store) TransferVolumes(from, to, owner string) error {
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	if note, err := readVolumesNote(s.VolumesOf(to)); err == nil && note.From == from && note.Owner == owner {
		return nil // it has them already
	}
	if _, note, err := s.findPendingTransfer(to); err == nil && note.VM == from && note.Owner == owner {
		return nil // it is about to have them
	}
	if have, err := openCheckpoints(s.VolumesOf(to)); err != nil || len(have) > 0 {
		return errors.Join(fmt.Errorf("%s has its own checkpoints: only a new VM can take over the volumes of another", to), err)
	}
	unused, err := s.unusedVolumes()
	for _, v := range unused {
		if v.VM != from || v.Owner != owner || owner == "" {
			continue
		}
		note, err := readVolumesNote(v.dir)
		if err != nil {
			return err
		}
		if (v.Standby || !v.Gone) && exists(copyDir(s.runDir(from))) { // a stream may still use them
			return fmt.Errorf("the volumes of %s are still being copied; try again in a moment", from)
		}
		note.For = to
		return saveVolumesNote(v.dir, note)
	}
	return errors.Join(fmt.Errorf("%s: %w", from, ErrNoVolumes), err)
}

// takeOverVolumes carries out a pending transfer before a VM starts. It can rerun after a crash.
func (s *Store) takeOverVolumes(ctx context.Context, id string) error {
	dir := s.VolumesOf(id)
	from, note, err := s.findPendingTransfer(id)
	if err != nil || from == "" || from == dir {
		return err // no transfer is pending, or the rename is done
	}
	for _, vm := range slices.Sorted(slices.Values([]string{id, filepath.Base(from)})) { // one order avoids deadlocks
		unlock, err := s.lock(ctx, vm)
		if err != nil {
			return err
		}
		defer unlock()
	}
	// The VM's folder is about to be deleted. If it has gained checkpoints since the request, keep
	// them and cancel the transfer, which can be requested again.
	if have, err := openCheckpoints(dir); err != nil || len(have) > 0 {
		s.log.Warn("volumes are not taken over: the VM has its own checkpoints", "instance", id, "from", note.VM, "err", err)
		note.For = ""
		return errors.Join(err, saveVolumesNote(from, note))
	}
	if err := s.moveToCheckpoint(partPaths{volumesPart: filepath.Join(dir, DiskFile)}, from, Checkpoint{
		VM: id, Why: "saved before a restore from the deleted instance " + note.Name,
	}); err != nil {
		return err
	}
	durable.CrashPoint("saved the current volumes as a checkpoint")
	if err := errors.Join(s.RemoveDir(dir), removeFile(filepath.Join(from, standbyFile))); err != nil {
		return err
	}
	if err := os.Rename(from, dir); err != nil {
		return fmt.Errorf("volumes: %w", err)
	}
	durable.CrashPoint("volumes taken over")
	s.log.Info("volumes taken over", "instance", id, "from", note.VM)
	return durable.SyncFolder(filepath.Dir(dir))
}

// endTransfer makes the folder that a VM has taken over its own, so that the former instance's week no longer counts.
func (s *Store) endTransfer(id string) error {
	return s.changeVolumesNote(id, func(n *volumesNote) {
		if n.For == id {
			*n = volumesNote{VM: id, From: n.VM, Owner: n.Owner, Name: n.Name, Pack: n.Pack, NoVolumes: n.NoVolumes, Secrets: n.Secrets, Birth: n.Birth}
		}
	})
}

// findPendingTransfer returns the folder of the volumes that a VM is to take over, or "".
func (s *Store) findPendingTransfer(id string) (dir string, note volumesNote, err error) {
	root := filepath.Join(s.dir, volumesDir)
	entries, err := durable.ReadDirIfExists(root)
	if err != nil {
		return "", note, fmt.Errorf("volumes: %w", err)
	}
	for _, e := range entries {
		at := filepath.Join(root, e.Name())
		if note, err := readVolumesNote(at); err == nil && note.For == id { // other readers report a damaged note
			return at, note, nil
		}
	}
	return "", note, nil
}
