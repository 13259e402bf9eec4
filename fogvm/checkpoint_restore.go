package fogvm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/formthefog/formation/fogvm/internal/blocks"
)

// A restore has two steps: the client names a checkpoint, then the owner signs a restart. The
// second step may never happen, so the request applies only to a restart, and it expires.

const (
	// restoreSignTimeout is how long a request without its restart blocks other restores.
	restoreSignTimeout = 30 * time.Second
	restoreExpiry      = 5 * time.Minute
)

// ErrRestoreInProgress means that another restore of the same volumes is under way.
var ErrRestoreInProgress = errors.New("another restore of these volumes is under way")

// startID identifies the start of a VM that its owner has requested.
func startID(vm VM) string { return vm.Incarnation + "/" + strconv.FormatUint(vm.Restart, 10) }

// RequestRestore restores a VM's volumes from a checkpoint at the next start that its owner requests. The
// replaced content becomes a checkpoint. The request expires unless such a start is requested
// within five minutes. An empty name cancels the request.
func (m *Manager) RequestRestore(id, name string) error {
	dir := m.volumesOf(id)
	if name != "" {
		if err := m.checkRoomToRestore(dir, name); err != nil {
			return err
		}
	}
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	note, err := readVolumesNote(dir)
	if err != nil {
		return err
	}
	if name != "" && note.ReturnTo != "" && note.ReturnTo != name {
		ago := m.now().Sub(note.Asked)
		if start := m.desiredStartID(id); ago < restoreExpiry && note.Unlike != "" && start != "" && start != note.Unlike {
			return fmt.Errorf("%w: the restart that has begun restores checkpoint %s", ErrRestoreInProgress, note.ReturnTo)
		}
		if ago < restoreSignTimeout {
			return fmt.Errorf("%w, to checkpoint %s; if that command was interrupted, try again in %s", ErrRestoreInProgress, note.ReturnTo, (restoreSignTimeout - ago).Round(time.Second))
		}
	}
	note.ReturnTo, note.Asked, note.Unlike = name, time.Time{}, ""
	if name != "" {
		note.Asked = m.now()
		note.Unlike = m.desiredStartID(id)
	}
	return saveVolumesNote(dir, note)
}

// checkRoomToRestore returns an error if the checkpoint's disk does not fit beside the current
// disk. Otherwise the VM would be stopped for the restore, and could not start again.
func (m *Manager) checkRoomToRestore(volumes, name string) error {
	c, all, err := findCheckpoint(volumes, name)
	if err != nil {
		return err
	}
	need := c.Used
	if c.isChained() {
		stack, err := blocks.OpenStack(filesBelow(all, &c))
		if err != nil {
			return err
		}
		need, err = stack.MaxAllocation()
		if err := errors.Join(err, stack.Close()); err != nil {
			return err
		}
	}
	free, err := m.free()
	if spare := free - free/asideReserve; err == nil && need > spare {
		err = fmt.Errorf("restoring checkpoint %s needs %d MiB, and the disk of its node has %d MiB to spare", name, need>>20, spare>>20)
	}
	return err
}

// desiredStartID returns the startID of the desired VM, or "" if Sync does not list it.
func (m *Manager) desiredStartID(id string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if vm, listed := m.desired[id]; listed {
		return startID(vm)
	}
	return ""
}

// expireRestores cancels restore requests that no restart has followed. It needs asideMu.
func (m *Manager) expireRestores() error {
	var errs []error
	for _, s := range m.List() {
		dir := m.volumesOf(s.ID)
		note, err := readVolumesNote(dir)
		if err != nil || note.ReturnTo == "" || note.Unlike == "" || m.now().Sub(note.Asked) < restoreExpiry {
			errs = append(errs, err)
			continue
		}
		if m.desiredStartID(s.ID) != note.Unlike {
			continue // the next start restores it
		}
		m.log.Info("a restore was not finished: the volumes stay as they are", "instance", s.ID, "checkpoint", note.ReturnTo)
		note.ReturnTo, note.Asked, note.Unlike = "", time.Time{}, ""
		errs = append(errs, saveVolumesNote(dir, note))
	}
	return errors.Join(errs...)
}

// restoreVolumes replaces a stopped VM's volumes with a checkpoint. It can rerun after a crash.
func (m *Manager) restoreVolumes(dir string, note volumesNote) error {
	m.copying.Lock()
	defer m.copying.Unlock()
	present, next := filepath.Join(dir, diskFile), filepath.Join(dir, nextDisk)
	if err := writeCheckpoint(next, dir, note.ReturnTo); err != nil {
		return fmt.Errorf("restore checkpoint %s: %w", note.ReturnTo, errors.Join(err, os.RemoveAll(next)))
	}
	crashPoint("checkpoint written to a disk")
	if err := m.moveDiskToCheckpoint(dir, dir, Checkpoint{VM: note.VM, Why: "saved before a restore from " + note.ReturnTo}); err != nil {
		return errors.Join(err, os.Remove(next))
	}
	crashPoint("saved the current volumes as a checkpoint")
	if err := os.Rename(next, present); err != nil {
		return err
	}
	crashPoint("volumes returned")
	m.log.Info("volumes restored from a checkpoint", "instance", note.VM, "checkpoint", note.ReturnTo)
	return syncFolder(dir)
}
