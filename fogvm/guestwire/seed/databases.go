package seed

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/formthefog/formation/fogvm/guestwire/dbfiles"
	"github.com/formthefog/formation/internal/lists"
)

// sharedMemorySuffix follows the name of a SQLite database. That file has no data, and only a running program uses it.
const sharedMemorySuffix = "-shm"

// findHeld returns those of the seed's changed paths that belong to a database to which the app has written. Such a
// change must not arrive, even if the app has not touched that very file.
func (m *merge) findHeld(changed []string, items map[string]item) (map[string]bool, error) {
	held, isUsedStore := map[string]bool{}, map[string]bool{}
	for _, name := range changed {
		folder := path.Dir(name)
		isUsed, isKnown := isUsedStore[folder]
		if !isKnown {
			files, err := m.listStore(folder)
			if err == nil {
				isUsed, err = m.hasWrittenTo(files, items)
			}
			isUsedStore[folder] = isUsed
			if err != nil {
				return nil, err
			}
		}
		if !isUsed {
			var err error
			if isUsed, err = m.hasWrittenTo(listCompanions(name), items); err != nil {
				return nil, err
			}
		}
		held[name] = isUsed || m.hasJournalOnDisk()
	}
	return held, nil
}

// listCompanions returns the other files that a database would have, if name is one of its files.
func listCompanions(name string) []string {
	database, isCompanion := dbfiles.DatabaseOf(name)
	if !isCompanion {
		database = strings.TrimSuffix(name, sharedMemorySuffix)
	}
	all := append(lists.Map(dbfiles.JournalSuffixes, func(suffix string) string { return database + suffix }), database)
	return slices.DeleteFunc(all, func(other string) bool { return other == name })
}

// listStore returns the files of a folder of the volume, if they make up one database.
func (m *merge) listStore(folder string) ([]string, error) {
	if now, err := m.stat(folder); err != nil || now.info == nil || !now.info.IsDir() {
		return nil, err
	}
	entries, err := os.ReadDir(m.path(folder))
	names := lists.Map(entries, func(e fs.DirEntry) string { return path.Join(folder, e.Name()) })
	if !slices.ContainsFunc(names, dbfiles.MarksFolder) {
		return nil, err
	}
	return names, err
}

// hasWrittenTo reports whether one of some files has content that comes from neither the last seed nor the new one.
func (m *merge) hasWrittenTo(names []string, items map[string]item) (bool, error) {
	for _, name := range names {
		now, err := m.look(name)
		if errors.Is(err, syscall.ENAMETOOLONG) { // a suffix has made it so
			continue
		} else if err != nil {
			return false, err
		}
		if now.Kind == file && now.info.Size() > 0 && !now.hasContentOf(items[name].entry) && !m.isReplaceable(name, now, items[name]) {
			return true, nil
		}
	}
	return false, nil
}

// hasJournalOnDisk reports whether a mount of a single file has a journal beside it, which is outside the volume.
func (m *merge) hasJournalOnDisk() bool {
	return m.mountedFile != "" && slices.ContainsFunc(dbfiles.JournalSuffixes, func(suffix string) bool {
		info, err := os.Lstat(m.mountedFile + suffix)
		return err == nil && info.Size() > 0
	})
}
