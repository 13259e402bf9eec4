package disks

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/formthefog/formation/internal/durable"
)

// The disk of a deleted instance joins its volumes, as rootFile in their folder. So it expires, is erased and passes to
// another VM with them. That VM's restore then puts it in place.

// KeepDiskOfDeleted saves the disk of a run directory that is about to be removed. It can rerun after a crash.
func (s *Store) KeepDiskOfDeleted(id, owner string) error {
	var l label
	if err := durable.ReadJSONIfExists(filepath.Join(s.runDir(id), DefinitionFile), &l); err != nil {
		s.log.Warn("the disk of a deleted instance is kept without its name", "instance", id, "err", err)
	}
	return s.keepDisk(id, owner, s.pathOf(id, diskPart), l)
}

// keepParkedDisk is KeepDiskOfDeleted for a whole copy with this label.
func (s *Store) keepParkedDisk(id string, l label) error {
	if disk := rootLink(s.runDir(id)); l.HasData && !l.IsBlank && exists(disk) {
		return s.keepDisk(id, l.VM.Owner, disk, l)
	}
	return nil
}

func (s *Store) keepDisk(id, owner, disk string, l label) error {
	err := s.changeVolumesNote(id, func(n *volumesNote) {
		n.VM, n.Owner, n.Name = id, cmp.Or(n.Owner, owner), cmp.Or(l.VM.Guest.Hostname, n.Name)
		if n.NoVolumes = !exists(s.pathOf(id, volumesPart)); n.NoVolumes {
			n.Pack = l.VM.Pack
		}
	})
	if err == nil {
		err = linkFile(disk, s.keptDisk(id))
	}
	if err != nil {
		return fmt.Errorf("keep the disk of a deleted instance: %w", err)
	}
	return nil
}

func (s *Store) keptDisk(id string) string { return filepath.Join(s.VolumesOf(id), rootFile) }

// moveKeptDiskIn gives a VM the disk that came with the volumes of a deleted instance, if it restores that instance.
func (s *Store) moveKeptDiskIn(id, restore string) error {
	if inherits, err := s.inheritsFrom(id, restore); err != nil || !inherits || !exists(s.keptDisk(id)) {
		return err
	}
	r, err := s.host.FindReplica(id)
	if err != nil || r.DesiredDisk.Incarnation == "" {
		return errors.Join(fmt.Errorf("the disk of %s has no name yet", id), err)
	}
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	run, err := s.runDirOf(id, r.Owner, r.DesiredDisk)
	if err != nil {
		return err
	}
	saved := Checkpoint{Why: whyReplaced + "a deleted instance", ReplacedBy: restore}
	return s.replaceParts(id, partPaths{diskPart: s.keptDisk(id)}, run, r.DesiredDisk.Pack, saved)
}
