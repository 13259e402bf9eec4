package disks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/formthefog/formation/fogvm/internal/blocks"
	"github.com/formthefog/formation/fogvm/internal/durable"
)

// The restore of a checkpoint has two steps: the client names a checkpoint, then the owner signs a restart. The
// second step may never happen, so the request applies only to a restart, and it expires.

const (
	// restoreSignTimeout is how long a request without its restart blocks other restores.
	restoreSignTimeout = 30 * time.Second
	restoreExpiry      = 5 * time.Minute
)

// ErrRestoreInProgress means that another restore of the same volumes is under way.
var ErrRestoreInProgress = errors.New("another restore of these volumes is under way")

// StartID identifies the start of a VM that its owner has requested.
func StartID(incarnation string, restart uint64) string {
	return incarnation + "/" + strconv.FormatUint(restart, 10)
}

// RequestRestore restores a VM's volumes from a checkpoint at the next start that its owner requests. The
// replaced content becomes a checkpoint. The request expires unless such a start is requested
// within five minutes. An empty name cancels the request.
func (s *Store) RequestRestore(id, name string) error {
	dir := s.VolumesOf(id)
	if name != "" {
		if err := s.checkRoomToRestore(dir, name); err != nil {
			return err
		}
	}
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	note, err := readVolumesNote(dir)
	if err != nil {
		return err
	}
	if name != "" && note.ReturnTo != "" && note.ReturnTo != name {
		ago := s.Now().Sub(note.Asked)
		if start := s.host.DesiredStart(id); ago < restoreExpiry && note.Unlike != "" && start != "" && start != note.Unlike {
			return fmt.Errorf("%w: the restart that has begun restores checkpoint %s", ErrRestoreInProgress, note.ReturnTo)
		}
		if ago < restoreSignTimeout {
			return fmt.Errorf("%w, to checkpoint %s; if that command was interrupted, try again in %s", ErrRestoreInProgress, note.ReturnTo, (restoreSignTimeout - ago).Round(time.Second))
		}
	}
	note.ReturnTo, note.Asked, note.Unlike = name, time.Time{}, ""
	if name != "" {
		note.Asked = s.Now()
		note.Unlike = s.host.DesiredStart(id)
	}
	return saveVolumesNote(dir, note)
}

// checkRoomToRestore returns an error if the checkpoint's disk does not fit beside the current
// disk. Otherwise the VM would be stopped for the restore, and could not start again.
func (s *Store) checkRoomToRestore(volumes, name string) error {
	need, err := bytesToRestore(volumes, name)
	if err != nil {
		return err
	}
	spare, err := s.spareBytes()
	if err == nil && need > spare {
		err = fmt.Errorf("restoring checkpoint %s needs %d MiB, and the disk of its node has %d MiB to spare", name, need>>20, spare>>20)
	}
	return err
}

// bytesToRestore returns the most space that the disk of a checkpoint needs.
func bytesToRestore(volumes, name string) (uint64, error) {
	c, all, err := findCheckpoint(volumes, name)
	if err != nil || !c.isChained() {
		return c.Used, err
	}
	stack, err := blocks.OpenStack(filesBelow(all, &c))
	if err != nil {
		return 0, err
	}
	need, err := stack.MaxAllocation()
	return need, errors.Join(err, stack.Close())
}

// expireRestores cancels restore requests that no restart has followed, and deletes uploads that no
// spec has named. It needs asideMu.
func (s *Store) expireRestores() error {
	var errs []error
	for _, r := range s.host.Replicas() {
		errs = append(errs, s.expireUploads(r.ID, uploadExpiry))
		dir := s.VolumesOf(r.ID)
		note, err := readVolumesNote(dir)
		if err != nil || note.ReturnTo == "" || note.Unlike == "" || s.Now().Sub(note.Asked) < restoreExpiry {
			errs = append(errs, err)
			continue
		}
		if s.host.DesiredStart(r.ID) != note.Unlike {
			continue // the next start restores it
		}
		s.log.Info("a restore was not finished: the volumes stay as they are", "instance", r.ID, "checkpoint", note.ReturnTo)
		note.ReturnTo, note.Asked, note.Unlike = "", time.Time{}, ""
		errs = append(errs, saveVolumesNote(dir, note))
	}
	return errors.Join(errs...)
}

// restoreVolumes replaces a stopped VM's volumes with a checkpoint. It can rerun after a crash.
func (s *Store) restoreVolumes(ctx context.Context, id string, note volumesNote) error {
	unlock, err := s.lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	dir := s.VolumesOf(id)
	need, err := bytesToRestore(dir, note.ReturnTo)
	if err != nil {
		return fmt.Errorf("restore checkpoint %s: %w", note.ReturnTo, err)
	}
	space, err := s.waitForRoom(ctx, need)
	if err != nil {
		return err
	}
	defer space.release()
	present, next := filepath.Join(dir, DiskFile), filepath.Join(dir, nextDisk)
	if err := WriteCheckpoint(next, dir, note.ReturnTo); err != nil {
		return fmt.Errorf("restore checkpoint %s: %w", note.ReturnTo, errors.Join(err, os.RemoveAll(next)))
	}
	durable.CrashPoint("checkpoint written to a disk")
	if err := s.moveDiskToCheckpoint(dir, dir, Checkpoint{VM: note.VM, Why: "saved before a restore from " + note.ReturnTo}); err != nil {
		return errors.Join(err, os.Remove(next))
	}
	durable.CrashPoint("saved the current volumes as a checkpoint")
	if err := os.Rename(next, present); err != nil {
		return err
	}
	durable.CrashPoint("volumes returned")
	s.log.Info("volumes restored from a checkpoint", "instance", note.VM, "checkpoint", note.ReturnTo)
	return MarkData(dir) // keeps the replica here even if its app never starts; it also syncs the folder
}
