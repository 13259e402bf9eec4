package disks

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/formthefog/formation/fogvm/internal/durable"
)

// A set-aside disk is outdated once another node has run its replica with a disk of the same name.
// It then gets a new name. So no VM gets it back until the owner asks for that name.

// RenameOutdated gives a new Incarnation to each set-aside disk for which isOutdated returns true.
// isOutdated must not call the Store.
func (s *Store) RenameOutdated(isOutdated func(AsideDisk) bool) (err error) {
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	for _, d := range s.listAside() {
		if d.note.Name == "" || d.dir == s.asidePath(d.VM, d.note.Name) { // no renaming was interrupted
			if !isOutdated(d) {
				continue
			}
			d.note.Name, d.note.Since, d.note.Outdated = "old-"+strings.ToLower(rand.Text()[:6]), d.Since, s.Now()
			d.note.Why = "another node has run its replica since"
			if saveErr := durable.SaveJSON(filepath.Join(d.dir, asideFile), d.note); saveErr != nil {
				err = errors.Join(err, saveErr)
				continue
			}
			durable.CrashPoint("noted that it is outdated")
		}
		err = errors.Join(err, s.finishRenaming(d.VM, d.dir, d.note.Name))
	}
	return err
}

// finishRenaming needs asideMu, and can rerun after a crash.
func (s *Store) finishRenaming(id, dir, name string) (err error) {
	if exists(filepath.Join(dir, DefinitionFile)) {
		err = changeDefinition(dir, "incarnation", name)
	}
	durable.CrashPoint("outdated disk redefined")
	if err == nil {
		err = errors.Join(os.Rename(dir, s.asidePath(id, name)), durable.SyncFolder(filepath.Dir(dir)))
	}
	if err != nil {
		return fmt.Errorf("rename an outdated disk of %s: %w", id, err)
	}
	s.log.Info("a disk that was set aside is outdated, and has a new name", "instance", id, "incarnation", name)
	return nil
}
