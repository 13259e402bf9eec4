package disks

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
)

func (s *Store) tidyAside(ctx context.Context) {
	tick := time.NewTicker(asideInterval)
	defer tick.Stop()
	for {
		if err := s.Tidy(); err != nil {
			s.log.Warn("cannot clean up unused disks", "err", err)
		}
		if !wakeup.WaitEither(ctx, tick.C, s.tidy) {
			return
		}
	}
}

// TidySoon makes Run call Tidy, for example because instances were deleted.
func (s *Store) TidySoon() { wakeup.Send(s.tidy) }

// Tidy deletes the disks and volumes that have expired, or whose space the host needs.
func (s *Store) Tidy() error {
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	var errs []error
	for _, in := range []string{".", asideDir} { // a stored data folder may have trash in the latter
		left, err := filepath.Glob(filepath.Join(s.dir, in, trashPrefix+"*"))
		if err != nil {
			return err
		}
		for _, dir := range left {
			errs = append(errs, os.RemoveAll(dir))
		}
	}
	errs = append(errs, s.tidyVolumes(), s.expireRestores())
	disks := sortForEviction(s.listAside())
	sum := lists.Sum(disks, func(d AsideDisk) uint64 { return d.Used })
	for _, d := range disks {
		why := ""
		switch {
		case s.host.IsDeleted(d.VM, d.Owner):
			why = "its instance was deleted"
		case !s.Now().Before(d.Until):
			why = "it has expired"
		default:
			free, err := s.Free()
			if err != nil {
				return errors.Join(append(errs, err)...)
			}
			if free >= (free+sum)/asideReserve {
				continue
			}
			why = "the host's disk is nearly full"
		}
		sum -= d.Used
		s.log.Info("deleting a disk that was set aside", "instance", d.VM, "incarnation", d.Incarnation, "since", d.Since, "why", why)
		errs = append(errs, s.removeDirLocked(d.dir))
	}
	return errors.Join(errs...)
}

// sortForEviction sorts disks in the order of deletion, oldest first. Each VM's newest disk goes to
// the end, so an owner who replaces a disk repeatedly cannot evict the disks of others.
func sortForEviction(disks []AsideDisk) []AsideDisk {
	slices.SortFunc(disks, func(a, b AsideDisk) int { return a.Since.Compare(b.Since) })
	newest := map[string]int{}
	for i, d := range disks {
		newest[d.VM] = i
	}
	var first, last []AsideDisk
	for i, d := range disks {
		if newest[d.VM] == i {
			last = append(last, d)
		} else {
			first = append(first, d)
		}
	}
	return append(first, last...)
}

// RemoveDir deletes a folder. A crash leaves it complete, or not at all under its name.
func (s *Store) RemoveDir(dir string) error {
	s.asideMu.Lock()
	gone, err := s.moveToTrash(dir)
	s.asideMu.Unlock()
	if err != nil || gone == "" {
		return err
	}
	return os.RemoveAll(gone)
}

func (s *Store) removeDirLocked(dir string) error {
	gone, err := s.moveToTrash(dir)
	if err != nil || gone == "" {
		return err
	}
	return os.RemoveAll(gone)
}

// moveToTrash renames a folder before its deletion, so that a half-deleted folder is never mistaken
// for a complete one. It returns the new path, or "" if dir does not exist.
func (s *Store) moveToTrash(dir string) (gone string, err error) {
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	// There is no trash folder, because a full disk could not create one.
	gone = filepath.Join(s.dir, trashPrefix+rand.Text())
	if err := os.Rename(dir, gone); err != nil {
		return "", err
	}
	durable.CrashPoint("about to be deleted")
	return gone, nil
}
