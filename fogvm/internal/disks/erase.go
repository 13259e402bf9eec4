package disks

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/fogvm/internal/durable"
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
	all, err := s.listVolumes(true)
	return lists.Filter(all, func(v UnusedVolumes) bool { return v.Gone && v.Owner == owner && owner != "" }), err
}

// eraseInterval is how often EraseVolumes looks whether a VM has ended.
const eraseInterval = 100 * time.Millisecond

// EraseVolumes deletes one of the DeletedVolumes with its checkpoints, as soon as its VM has ended.
// For any other id, the error is ErrNoVolumes.
func (s *Store) EraseVolumes(ctx context.Context, id, owner string) error {
	for {
		if erased, err := s.eraseIfIdle(id, owner); erased || err != nil {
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
		if _, err := s.host.FindReplica(id); err == nil {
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
