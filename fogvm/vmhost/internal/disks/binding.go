package disks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/wakeup"
)

// A binding makes a checkpoint the data of a restore. The mirror gives each standby the holder's bindings, and the
// copies' label says which restore the disks have. So whichever node starts the VM restores the checkpoint, once.
// A used binding stays until the next restore begins, because a standby may still lack the restored data.

const (
	bindingsFile = "bindings.json" // in the folder of a VM's volumes; oldest first
	maxBindings  = 16
	// mirrorPatience is how long a standby waits for a binding.
	mirrorPatience = 20 * time.Second
)

type binding struct {
	Restore    string     `json:"restore"`
	Checkpoint string     `json:"checkpoint"`
	Key        string     `json:"key"` // of the checkpoint
	Disk       DiskTarget `json:"disk,omitzero"`
	Made       int64      `json:"made"` // Unix seconds
}

func (b binding) withDisk() bool { return b.Disk != DiskTarget{} }

func (b binding) isMalformed() bool {
	return !stmt.IsLabel(b.Restore) || !checkpointName.MatchString(b.Checkpoint) || len(b.Key) != keySize ||
		b.withDisk() && !stmt.IsLabel(b.Disk.Incarnation) || len(b.Disk.Pack) > 256 || b.Disk.Leaves != ""
}

// findCheckpoint refuses a later checkpoint of the same name.
func (b binding) findCheckpoint(volumes string) error {
	c, _, err := findCheckpoint(volumes, b.Checkpoint)
	if err == nil && c.key() != b.Key {
		err = fmt.Errorf("%s: %w", b.Checkpoint, ErrNoCheckpoint)
	}
	return err
}

func (s *Store) readBindings(id string) (all []binding, err error) {
	err = durable.ReadJSONIfExists(filepath.Join(s.VolumesOf(id), bindingsFile), &all)
	return all, err
}

func (s *Store) changeBindings(id string, change func([]binding) []binding) error {
	s.bindingsMu.Lock()
	defer s.bindingsMu.Unlock()
	before, err := s.readBindings(id)
	if err != nil {
		return err
	}
	after := change(slices.Clone(before))
	if slices.Equal(before, after) {
		return nil
	}
	defer s.noteWork(id)
	return durable.SaveJSON(filepath.Join(s.VolumesOf(id), bindingsFile), after)
}

func (s *Store) dropBindings(id string, drop func(binding) bool) error {
	return s.changeBindings(id, func(all []binding) []binding { return slices.DeleteFunc(all, drop) })
}

// findBinding finds none for a restore that has begun to replace the disks.
func (s *Store) findBinding(id, restore string) (b binding, found bool, err error) {
	all, err := s.readBindings(id)
	at := slices.IndexFunc(all, func(b binding) bool { return b.Restore == restore })
	if err != nil || at < 0 {
		return b, false, err
	}
	note, err := readRestoreNote(s.VolumesOf(id))
	return all[at], err == nil && note.ID != restore, err
}

// IsBound reports whether a restore is that of a checkpoint on this node, and has yet to begin.
func (s *Store) IsBound(id, restore string) (bool, error) {
	b, found, err := s.findBinding(id, restore)
	if found && errors.Is(b.findCheckpoint(s.VolumesOf(id)), ErrNoCheckpoint) { // RestoreBound reports other errors
		return false, nil
	}
	return found, err
}

// BindCheckpoint checks that a checkpoint can be restored, and makes it the data of a restore. A standby only waits
// for its holder's binding.
func (s *Store) BindCheckpoint(ctx context.Context, id, restore, name string, to DiskTarget) error {
	if s.IsStandby(id) {
		return s.awaitBinding(ctx, id, restore)
	}
	if err := s.checkOrRepair(ctx, id, name, to.Incarnation+to.Pack != ""); err != nil {
		return err
	}
	c, _, err := findCheckpoint(s.VolumesOf(id), name)
	if err != nil {
		return err
	}
	to.Leaves = "" // the worker waits for the release
	b := binding{Restore: restore, Checkpoint: name, Key: c.key(), Disk: to}
	if b.isMalformed() {
		return fmt.Errorf("the restore %.80q and its disk %.80q must be named by DNS labels", restore, to.Incarnation)
	}
	b.Made = s.Now().Unix()
	wanted, _ := s.host.DesiredRestore(id)
	return s.changeBindings(id, func(all []binding) []binding {
		all = append(slices.DeleteFunc(all, func(o binding) bool { return o.Restore == restore }), b)
		if at := slices.IndexFunc(all, func(o binding) bool { return o.Restore != wanted }); len(all) > maxBindings && at >= 0 {
			all = slices.Delete(all, at, at+1)
		}
		return all
	})
}

func (s *Store) awaitBinding(ctx context.Context, id, restore string) error {
	ctx, cancel := context.WithTimeout(ctx, mirrorPatience)
	defer cancel()
	for {
		b, found, err := s.findBinding(id, restore)
		if found {
			err = b.findCheckpoint(s.VolumesOf(id))
		} else if err == nil {
			err = errors.New("the holder has not told this standby of the restore")
		}
		if err == nil || !wakeup.Sleep(ctx, 50*time.Millisecond) {
			return err
		}
	}
}

// expireBindings deletes the bindings that no spec has named in time, or names any more.
func (s *Store) expireBindings(id string) error {
	wanted, known := s.host.DesiredRestore(id)
	return s.dropBindings(id, func(b binding) bool {
		return known && b.Restore != wanted && s.Now().Sub(time.Unix(b.Made, 0)) >= uploadExpiry
	})
}

// pendingBindings returns the restores of checkpoints that the owner has ordered, or may be about to order.
func (s *Store) pendingBindings(id string) ([]binding, error) {
	all, err := s.readBindings(id)
	wanted, known := s.host.DesiredRestore(id)
	done := s.Restored(id)
	all = slices.DeleteFunc(all, func(b binding) bool {
		return b.Restore == done || (!known || b.Restore != wanted) && s.Now().Sub(time.Unix(b.Made, 0)) >= restoreSignTimeout
	})
	note, noteErr := readVolumesNote(s.VolumesOf(id))
	if note.ReturnTo != "" {
		all = append(all, binding{Checkpoint: note.ReturnTo, Disk: note.ReturnDisk})
	}
	return all, errors.Join(err, noteErr)
}

// RestoreBound is ApplyRestore for a restore that IsBound.
func (s *Store) RestoreBound(ctx context.Context, id, restore string) error {
	b, found, err := s.findBinding(id, restore)
	if err != nil || !found {
		return err
	}
	if err := s.writeUpload(ctx, id, b); err != nil {
		return fmt.Errorf("restore checkpoint %s: %w", b.Checkpoint, s.noteDamage(ctx, id, err))
	}
	return s.ApplyRestore(ctx, id, restore)
}

// writeUpload writes the disks of a checkpoint as if the owner had uploaded them.
func (s *Store) writeUpload(ctx context.Context, id string, b binding) error {
	dir := s.VolumesOf(id)
	upload := filepath.Join(dir, uploadPrefix+b.Restore)
	if exists(upload) {
		return nil
	}
	return s.withCheckpointDisks(ctx, id, b.Checkpoint, b.withDisk(), func(next partPaths) error {
		if err := b.findCheckpoint(dir); err != nil {
			return err
		}
		part, err := os.MkdirTemp(filepath.Join(dir, checkpointsDir), receivingPrefix+"*")
		if err != nil {
			return err
		}
		for p, path := range next {
			if path != "" {
				err = errors.Join(err, os.Rename(path, filepath.Join(part, wholeFiles[p])))
			}
		}
		if err == nil {
			err = s.saveUploadNote(id, part, uploadNote{To: b.Disk, Checkpoint: b.Checkpoint})
		}
		if err == nil {
			err = os.Rename(part, upload)
		}
		return errors.Join(err, os.RemoveAll(part), durable.SyncFolder(dir))
	})
}
