package fogvm

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// ErrNoVolumes: there are no such volumes that another VM could have.
var ErrNoVolumes = errors.New("no volumes of that machine are left here")

// Bequeath has a VM find in its volumes, from its next start on, those of another VM of the
// same owner, which is not here any more. What it has until then becomes a checkpoint.
func (m *Manager) Bequeath(from, to, owner string) error {
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	if note, err := readVolumesNote(m.volumesOf(to)); err == nil && note.From == from && note.Owner == owner {
		return nil // it has them already
	}
	if _, note, err := m.bequeathed(to); err == nil && note.VM == from && note.Owner == owner {
		return nil // it is about to have them
	}
	if have, err := openCheckpoints(m.volumesOf(to)); err != nil || len(have) > 0 {
		return errors.Join(fmt.Errorf("%s has checkpoints of its own: only a new machine can have the volumes of another", to), err)
	}
	unused, err := m.unusedVolumes()
	for _, v := range unused {
		if v.VM != from || v.Owner != owner || owner == "" {
			continue
		}
		note, err := readVolumesNote(v.dir)
		if err != nil {
			return err
		}
		note.For = to
		return saveVolumesNote(v.dir, note)
	}
	return errors.Join(fmt.Errorf("%s: %w", from, ErrNoVolumes), err)
}

// takeOver gives a VM that is about to start the volumes that Bequeath has named. It may end
// at any moment, and goes on at the next start.
func (m *Manager) takeOver(id string) error {
	dir := m.volumesOf(id)
	from, note, err := m.bequeathed(id)
	if err != nil || from == "" || from == dir {
		return err // the rest is done
	}
	m.copying.Lock()
	defer m.copying.Unlock()
	// Its folder is about to be deleted. Checkpoints that were made there since Bequeath are
	// worth more than the wish, which can be made again.
	if have, err := openCheckpoints(dir); err != nil || len(have) > 0 {
		m.log.Warn("volumes are not taken over: the machine has checkpoints of its own", "instance", id, "from", note.VM, "error", err)
		note.For = ""
		return errors.Join(err, saveVolumesNote(from, note))
	}
	if err := m.keepBefore(dir, from, Checkpoint{VM: id, Why: "what there was before the volumes of " + note.Name}); err != nil {
		return err
	}
	moment("present volumes kept")
	if err := m.remove(dir); err != nil {
		return err
	}
	if err := os.Rename(from, dir); err != nil {
		return fmt.Errorf("volumes: %w", err)
	}
	moment("volumes taken over")
	m.log.Info("volumes taken over", "instance", id, "from", note.VM)
	return syncFolder(filepath.Dir(dir))
}

// bequeathed finds the folder of the volumes that a VM is to have; "": there is none.
func (m *Manager) bequeathed(id string) (dir string, note volumesNote, err error) {
	root := filepath.Join(m.cfg.Dir, volumesDir)
	entries, err := os.ReadDir(root)
	if errors.Is(err, fs.ErrNotExist) {
		return "", note, nil
	}
	if err != nil {
		return "", note, fmt.Errorf("volumes: %w", err)
	}
	for _, e := range entries {
		at := filepath.Join(root, e.Name())
		if note, err := readVolumesNote(at); err == nil && note.For == id { // whoever needs another note says what is wrong
			return at, note, nil
		}
	}
	return "", note, nil
}

// keepBefore makes a checkpoint in the folder to of the disk in the folder from, if there is
// one. It moves the disk.
func (m *Manager) keepBefore(from, to string, c Checkpoint) error {
	present := filepath.Join(from, diskFile)
	if _, err := os.Stat(present); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	c.Made = m.now().UTC()
	var kept string // counts once the disk is in it
	// An earlier restore of the same second must keep its checkpoint.
	for at := c.Made; ; at = at.Add(time.Second) {
		c.Name = before + at.Format("20060102-150405")
		kept = filepath.Join(to, checkpointsDir, c.Name)
		if _, err := os.Lstat(kept); errors.Is(err, fs.ErrNotExist) {
			break
		} else if err != nil {
			return err
		}
	}
	err := errors.Join(os.MkdirAll(kept, 0o700), saveJSONFile(filepath.Join(kept, checkpointFile), c))
	if err == nil {
		err = syncFolder(filepath.Dir(kept))
	}
	if err == nil {
		err = os.Rename(present, filepath.Join(kept, diskFile))
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(kept))
	}
	return syncFolder(kept)
}
