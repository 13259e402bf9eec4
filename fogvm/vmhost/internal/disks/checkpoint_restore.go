package disks

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
)

// A client of api.CheckpointReturn, such as form of version bac285a6, names a checkpoint in a request, and then signs a restart. The
// second step may never happen, so the request applies only to a restart, and it expires.

const (
	// restoreSignTimeout is how long a request without its restart blocks other restores.
	restoreSignTimeout = 30 * time.Second
	restoreExpiry      = 5 * time.Minute
)

// ErrRestoreInProgress means that another restore of the same volumes is under way.
var ErrRestoreInProgress = errors.New("another restore of these volumes is under way")

// restoreRequest is the part of a volumesNote that RequestRestore sets.
type restoreRequest struct {
	// ReturnTo is the checkpoint to restore at the next start that the owner requests. Asked is the
	// time of the request, and Unlike the VM's StartID at that time.
	ReturnTo   string     `json:"return_to,omitempty"`
	ReturnDisk DiskTarget `json:"return_disk,omitzero"`
	Asked      time.Time  `json:"asked,omitzero"`
	Unlike     string     `json:"unlike,omitempty"`
}

// StartID identifies the start of a VM that its owner has requested.
func StartID(incarnation string, restart uint64) string {
	return incarnation + "/" + strconv.FormatUint(restart, 10)
}

// RequestRestore restores a VM's volumes from a checkpoint at the next start that its owner requests. The
// replaced content becomes a checkpoint. The request expires unless such a start is requested
// within five minutes. An empty name cancels the request.
func (s *Store) RequestRestore(id, name string) error {
	return s.RequestRestoreWithDisk(id, name, DiskTarget{})
}

// RequestRestoreWithDisk is RequestRestore, and also restores the checkpoint's disk unless to is
// zero. If that start has another disk or pack than to names, nothing is restored.
func (s *Store) RequestRestoreWithDisk(id, name string, to DiskTarget) error {
	dir := s.VolumesOf(id)
	if name != "" {
		if err := s.noteDamage(context.Background(), id, s.checkRestorable(dir, name, to != DiskTarget{})); err != nil {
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
			return fmt.Errorf("%w, to checkpoint %s; if that command was interrupted, try again in %s",
				ErrRestoreInProgress, note.ReturnTo, (restoreSignTimeout - ago).Round(time.Second))
		}
	}
	if name == "" && note.restoreRequest == (restoreRequest{}) {
		return nil
	}
	note.restoreRequest = (restoreRequest{})
	if name != "" {
		note.restoreRequest = restoreRequest{ReturnTo: name, ReturnDisk: to, Asked: s.Now(), Unlike: s.host.DesiredStart(id)}
	}
	return saveVolumesNote(dir, note)
}

// checkRoomToRestore returns an error if the checkpoint's disk does not fit beside the current
// disk. Otherwise the VM would be stopped for the restore, and could not start again.
func (s *Store) checkRoomToRestore(volumes, name string, withDisk bool) error {
	need, err := bytesToRestore(volumes, name, withDisk)
	if err != nil {
		return err
	}
	spare, err := s.spareBytes()
	if err == nil && need > spare {
		err = fmt.Errorf("restoring checkpoint %s needs %d MiB, and the disk of its node has %d MiB to spare", name, need>>20, spare>>20)
	}
	return err
}

// checkRestorable reads all that a restore would write, while the VM still runs.
func (s *Store) checkRestorable(volumes, name string, withDisk bool) error {
	if err := s.checkRoomToRestore(volumes, name, withDisk); err != nil {
		return err
	}
	if _, err := visitStacksToRestore(volumes, name, withDisk, blocks.Stack.Verify); err != nil {
		return fmt.Errorf("%s is not restored: %w", name, err)
	}
	return nil
}

// bytesToRestore returns the most space that the disks of a checkpoint need.
func bytesToRestore(volumes, name string, withDisk bool) (uint64, error) {
	var stackBytes uint64
	wholeBytes, err := visitStacksToRestore(volumes, name, withDisk, func(stack blocks.Stack) error {
		need, err := stack.MaxAllocation()
		stackBytes += need
		return err
	})
	return wholeBytes + stackBytes, err
}

// visitStacksToRestore calls visit for each part of a restore that is stored as changes. It returns the
// space that the other parts use, which are whole disks without checksums.
func visitStacksToRestore(volumes, name string, withDisk bool, visit func(blocks.Stack) error) (wholeBytes uint64, err error) {
	c, all, err := findCheckpoint(volumes, name)
	if err != nil {
		return 0, err
	}
	parts, err := c.partsToUse(withDisk)
	for _, p := range parts {
		if c.parts[p].whole != "" {
			wholeBytes += c.parts[p].used
			continue
		}
		stack, err := c.openStack(all, p)
		if err != nil {
			return 0, err
		}
		if err := errors.Join(visit(stack), stack.Close()); err != nil {
			return 0, err
		}
	}
	return wholeBytes, err
}

// expireRestores cancels restore requests that no restart has followed, and deletes uploads that no
// spec has named. It needs asideMu.
func (s *Store) expireRestores() error {
	var errs []error
	for _, r := range s.host.Replicas() {
		errs = append(errs, s.expireUploads(r.ID, uploadExpiry), s.expireBindings(r.ID))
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
		note.restoreRequest = restoreRequest{}
		errs = append(errs, saveVolumesNote(dir, note))
	}
	return errors.Join(errs...)
}

// carryOutRequest restores a checkpoint if vm is the start that r waits for. It returns what remains
// of the request, and can rerun after a crash.
func (s *Store) carryOutRequest(ctx context.Context, vm Start, r restoreRequest) (left restoreRequest, err error) {
	switch {
	case r.ReturnTo == "":
	case r.Unlike == vm.StartID: // a restart that the owner did not request
		return r, nil
	case r.ReturnDisk != DiskTarget{} && (r.ReturnDisk.Incarnation != vm.Incarnation || r.ReturnDisk.Pack != vm.Pack):
		s.log.Warn("a checkpoint is not restored, because a release came first", "instance", vm.ID, "checkpoint", r.ReturnTo)
	default:
		if err := s.restoreCheckpoint(ctx, vm.ID, r); err != nil {
			return r, fmt.Errorf("restore checkpoint %s: %w", r.ReturnTo, err)
		}
		s.log.Info("volumes restored from a checkpoint", "instance", vm.ID, "checkpoint", r.ReturnTo, "disk", r.ReturnDisk.Incarnation)
	}
	return left, nil
}

func (s *Store) restoreCheckpoint(ctx context.Context, id string, r restoreRequest) error {
	return s.withCheckpointDisks(ctx, id, r.ReturnTo, r.ReturnDisk != DiskTarget{}, func(next partPaths) error {
		return s.replaceParts(id, next, filepath.Join(s.dir, id), r.ReturnDisk.Pack, Checkpoint{Why: whyReplaced + r.ReturnTo})
	})
}

// withCheckpointDisks writes a checkpoint to raw disks, and calls use with the replica's lock. It deletes those that use leaves.
func (s *Store) withCheckpointDisks(ctx context.Context, id, name string, withDisk bool, use func(partPaths) error) (err error) {
	unlock, err := s.lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	dir := s.VolumesOf(id)
	need, err := bytesToRestore(dir, name, withDisk)
	if err != nil {
		return err
	}
	space, err := s.waitForRoom(ctx, need)
	if err != nil {
		return err
	}
	defer space.release()
	c, all, err := findCheckpoint(dir, name)
	if err != nil {
		return err
	}
	parts, err := c.partsToUse(withDisk)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, removeFiles(dir, nextFiles)) }()
	var next partPaths
	for _, p := range parts {
		next[p] = filepath.Join(dir, nextFiles[p])
		if err := c.writePart(next[p], all, p); err != nil {
			return err
		}
	}
	durable.CrashPoint("checkpoint written to a disk")
	return use(next)
}
