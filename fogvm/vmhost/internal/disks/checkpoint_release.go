package disks

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/internal/lists"
)

// A release checkpoint contains everything that the old program wrote before it ended. Most data is
// copied while the program runs. Then the VM stops and its shim copies the rest; see
// CopyRequest.Stop. If that copy fails and the disk is small, the Store
// compares the disk with the checkpoint instead.

const (
	// releaseCopyTimeout limits each of the two copies.
	releaseCopyTimeout = 5 * time.Minute
	// FinalCopyTimeout limits the final copy, during which the app is down.
	FinalCopyTimeout = 10 * time.Second
	// maxOfflineCopy is the most data that is read while the VM is down.
	maxOfflineCopy = 2 << 30
)

// CheckpointBeforeRelease saves a VM's volumes, and if asked its disk, before it changes to another pack. It stops the VM
// to do so. A failure does not prevent the release. Only the one who starts and stops the VM may
// call it.
func (s *Store) CheckpointBeforeRelease(ctx context.Context, id string, stopTimeout time.Duration, withDisk bool) {
	if s.checkpointEvery <= 0 || !withDisk && !s.isInUse(id) && !HasData(s.VolumesOf(id)) {
		return
	}
	if err := s.checkpointRelease(ctx, id, stopTimeout, modeOf(withDisk)); err != nil && ctx.Err() == nil {
		s.log.Warn("the checkpoint before the release is incomplete", "instance", id, "err", err)
	}
}

func (s *Store) checkpointRelease(ctx context.Context, id string, stopTimeout time.Duration, parts copyMode) error {
	take := func(limit time.Duration, mode copyMode) (string, error) {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return s.autoCheckpoint(ctx, id, AutoRelease, "saved before the release of another pack", parts|mode)
	}
	waiting, cancel := context.WithTimeout(ctx, releaseCopyTimeout)
	defer cancel()
	unlock, err := s.lock(waiting, id)
	if err != nil {
		return err
	}
	// Keep the lock while the guest stops: the final copy builds on the first.
	defer unlock()
	if err := s.leaveRoomForRestore(id, parts); err != nil {
		return err
	}
	if !s.isInUse(id) {
		_, err := s.checkpointAtRest(id, parts, take)
		return err
	}
	first, err := take(releaseCopyTimeout, copyVolumes)
	if err != nil {
		return err
	}
	last, err := take(stopTimeout+releaseCopyTimeout, copyAfterStop)
	if err != nil && !s.isInUse(id) && ctx.Err() == nil {
		s.log.Info("cannot make the final copy of the volumes", "instance", id, "err", err)
		last, err = s.checkpointAtRest(id, parts, take)
	}
	if err != nil || first == "" || last == "" {
		return err
	}
	return s.dropCheckpoint(s.VolumesOf(id), first) // the final checkpoint inherits its blocks
}

// leaveRoomForRestore fails if a checkpoint could take the room that a pending restore needs. That restore saves the
// present content too, but not as the end of a release.
func (s *Store) leaveRoomForRestore(id string, parts copyMode) error {
	pending, err := s.pendingBindings(id)
	if err != nil || len(pending) == 0 {
		return err
	}
	volumes, b := s.VolumesOf(id), pending[len(pending)-1]
	need, needErr := bytesToRestore(volumes, b.Checkpoint, b.withDisk())
	used, usedErr := s.bytesToCopy(id, parts)
	spare, err := s.spareBytes()
	if err := errors.Join(needErr, usedErr, err); err != nil || need+used <= spare {
		return err
	}
	return fmt.Errorf("the restore of checkpoint %s needs the free space", b.Checkpoint)
}

// checkpointAtRest makes a checkpoint of a stopped VM's volumes, if that is quick enough.
func (s *Store) checkpointAtRest(id string, parts copyMode, take func(time.Duration, copyMode) (string, error)) (string, error) {
	used, err := s.bytesToCopy(id, parts)
	if err != nil {
		return "", err
	}
	if used > maxOfflineCopy {
		return "", fmt.Errorf("the data has %d MiB: too much to read while the VM is down", used>>20)
	}
	name, err := take(FinalCopyTimeout, copyVolumes)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("reading the data took more than %s: %w", FinalCopyTimeout, err)
	}
	return name, err
}

func (s *Store) bytesToCopy(id string, mode copyMode) (uint64, error) {
	return allocatedBytes(lists.Map(s.partsToCopy(id, mode), func(p part) string { return s.pathOf(id, p) })...)
}

func (s *Store) isInUse(id string) bool {
	r, err := s.host.FindReplica(id)
	return err == nil && r.VM != nil
}
