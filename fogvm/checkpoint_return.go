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

// A restore has two steps: a checkpoint is named, and then the owner signs a restart. The
// second may never come. So the wish of the first counts for a restart alone, and not for long.

const (
	// signTime is how long the restart may take to arrive before another restore may begin.
	signTime = 30 * time.Second
	// wishTime is how long before the wish is forgotten.
	wishTime = 5 * time.Minute
)

// ErrReturning: another restore of the same volumes is under way.
var ErrReturning = errors.New("another restore of these volumes is under way")

// wishOf names the start that an owner wants of a VM.
func wishOf(vm VM) string { return vm.Incarnation + "/" + strconv.FormatUint(vm.Restart, 10) }

// ReturnTo has a VM find in its volumes, from the next start on that its owner wants, what a
// checkpoint has. Their content until then becomes a checkpoint itself. If no such start is
// wanted within wishTime, nothing comes of it. No name takes the wish back.
func (m *Manager) ReturnTo(id, name string) error {
	dir := m.volumesOf(id)
	if name != "" {
		if err := m.checkRoomToReturn(dir, name); err != nil {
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
		if wish := m.wishNow(id); ago < wishTime && note.Unlike != "" && wish != "" && wish != note.Unlike {
			return fmt.Errorf("%w: they return to checkpoint %s at the restart that has begun", ErrReturning, note.ReturnTo)
		}
		if ago < signTime {
			return fmt.Errorf("%w, to checkpoint %s; if that command was interrupted, try again in %s", ErrReturning, note.ReturnTo, (signTime - ago).Round(time.Second))
		}
	}
	note.ReturnTo, note.Asked, note.Unlike = name, time.Time{}, ""
	if name != "" {
		note.Asked = m.now()
		note.Unlike = m.wishNow(id)
	}
	return saveVolumesNote(dir, note)
}

// checkRoomToReturn refuses a checkpoint whose disk cannot be written beside the present one.
// The VM would be stopped for it, and could not start again.
func (m *Manager) checkRoomToReturn(volumes, name string) error {
	c, all, err := findCheckpoint(volumes, name)
	if err != nil {
		return err
	}
	need := c.Used
	if c.chained() {
		stack, err := blocks.OpenStack(filesBelow(all, &c))
		if err != nil {
			return err
		}
		need, err = stack.Room()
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

// wishNow is the start that the owner of a VM wants at present; empty: it is not known.
func (m *Manager) wishNow(id string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if vm, listed := m.desired[id]; listed {
		return wishOf(vm)
	}
	return ""
}

// forgetReturns takes back what no restart has followed. It is for who holds asideMu.
func (m *Manager) forgetReturns() error {
	var errs []error
	for _, s := range m.List() {
		dir := m.volumesOf(s.ID)
		note, err := readVolumesNote(dir)
		if err != nil || note.ReturnTo == "" || note.Unlike == "" || m.now().Sub(note.Asked) < wishTime {
			errs = append(errs, err)
			continue
		}
		if m.wishNow(s.ID) != note.Unlike {
			continue // the next start returns to it
		}
		m.log.Info("a restore was not finished: the volumes stay as they are", "instance", s.ID, "checkpoint", note.ReturnTo)
		note.ReturnTo, note.Asked, note.Unlike = "", time.Time{}, ""
		errs = append(errs, saveVolumesNote(dir, note))
	}
	return errors.Join(errs...)
}

// returnTo puts a checkpoint into the place of the volumes, which nobody uses. It may end at
// any moment, and is done again then.
func (m *Manager) returnTo(dir string, note volumesNote) error {
	m.copying.Lock()
	defer m.copying.Unlock()
	present, next := filepath.Join(dir, diskFile), filepath.Join(dir, nextDisk)
	if err := writeCheckpoint(next, dir, note.ReturnTo); err != nil {
		return fmt.Errorf("return to checkpoint %s: %w", note.ReturnTo, errors.Join(err, os.RemoveAll(next)))
	}
	moment("checkpoint written to a disk")
	if err := m.keepBefore(dir, dir, Checkpoint{VM: note.VM, Why: "what there was before the return to " + note.ReturnTo}); err != nil {
		return errors.Join(err, os.Remove(next))
	}
	moment("present volumes kept")
	if err := os.Rename(next, present); err != nil {
		return err
	}
	moment("volumes returned")
	m.log.Info("volumes returned to a checkpoint", "instance", note.VM, "checkpoint", note.ReturnTo)
	return syncFolder(dir)
}
