package disks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

// DeletedVolumes lists what the deleted instances of an owner have left on this host. Unlike
// UnusedVolumes, it includes the volumes of VMs that are still shutting down.
func (s *Store) DeletedVolumes(owner string) ([]UnusedVolumes, error) {
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	return s.deletedVolumes(owner)
}

func (s *Store) deletedVolumes(owner string) ([]UnusedVolumes, error) {
	ending := s.listEndingVMs() // first, because each may leave a disk at any moment
	all, err := s.listVolumes(true)
	for _, v := range ending {
		if at := slices.IndexFunc(all, func(o UnusedVolumes) bool { return o.VM == v.VM }); at < 0 {
			all = append(all, v)
		} else if all[at].IsStopping = true; all[at].OnlyCheckpoints || all[at].Owner == "" { // a crash may have left no note
			all[at] = v
		}
	}
	return lists.Filter(all, func(v UnusedVolumes) bool { return v.Gone && v.Owner == owner && owner != "" }), err
}

// listEndingVMs returns the VMs of deleted instances that are still here, or whose disk is still a part of a copy.
func (s *Store) listEndingVMs() (out []UnusedVolumes) {
	for _, r := range s.host.Replicas() {
		if s.host.IsDeleted(r.ID, r.Owner) {
			out = append(out, UnusedVolumes{VM: r.ID, Owner: r.Owner, Name: r.Name, Pack: r.Pack, Gone: true, IsStopping: true})
		}
	}
	copies, err := s.ListCopies()
	if err != nil {
		s.log.Warn("cannot list all copies", "err", err)
	}
	for _, id := range slices.Sorted(maps.Keys(copies)) {
		if !copies[id] || slices.ContainsFunc(out, func(v UnusedVolumes) bool { return v.VM == id }) {
			continue
		}
		note, _ := loadCopyNote(s.runDir(id)) // ListCopies has just read it
		l, _ := storedLabel(s.runDir(id))     // the first label may still be in the journal, and only names the VM
		out = append(out, UnusedVolumes{VM: id, Owner: note.Owner, Name: l.VM.Guest.Hostname, Pack: l.VM.Pack, Gone: true, IsStopping: true})
	}
	return out
}

// eraseInterval is how often EraseVolumes looks whether a VM has ended.
const eraseInterval = 100 * time.Millisecond

// EraseVolumes deletes one of the DeletedVolumes with its checkpoints, as soon as its VM has ended.
// For any other id, the error is ErrNoVolumes.
func (s *Store) EraseVolumes(ctx context.Context, id, owner string) error {
	for hasWaited := false; ; hasWaited = true {
		erased, err := s.eraseIfIdle(id, owner)
		if hasWaited && errors.Is(err, ErrNoVolumes) { // its VM has left nothing
			return nil
		} else if erased || err != nil {
			return err
		}
		if !wakeup.Sleep(ctx, eraseInterval) {
			return fmt.Errorf("the volumes of %s are still in use: %w", id, ctx.Err())
		}
	}
}

func (s *Store) eraseIfIdle(id, owner string) (erased bool, err error) {
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	list, err := s.deletedVolumes(owner)
	for _, v := range list {
		if v.VM != id {
			continue
		}
		if _, err := s.host.FindReplica(id); err == nil || v.IsStopping {
			return false, nil
		}
		unlock, ok := s.TryLock(id)
		if !ok {
			return false, nil
		}
		defer unlock()
		s.log.Info("deleting the volumes of a deleted instance", "instance", id, "why", "their owner has asked for it")
		return true, errors.Join(s.removeDirLocked(v.dir), durable.SyncFolder(filepath.Dir(v.dir)))
	}
	return false, errors.Join(fmt.Errorf("%.200s: %w", id, ErrNoVolumes), err)
}
