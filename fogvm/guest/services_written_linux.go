package guest

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/fogvm/guest/written"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
)

// The agent of each service sorts that service's files. The VM's agent notes each result in the service's folder,
// because the folder stays when its service is stopped or removed.
const (
	serviceDisks = guestwire.DiskHome + "/services"
	writtenFile  = "written"
)

// folderOf returns the name of a service's folder in serviceDisks.
func folderOf(s guestwire.Service) string { return cmp.Or(s.Folder, s.Name) }

// readServicesWritten returns what each folder in disks had when its service last ran.
func readServicesWritten(disks string) (map[string]codes.Written, error) {
	folders, err := os.ReadDir(disks)
	all := map[string]codes.Written{}
	for _, folder := range folders {
		home := filepath.Join(disks, folder.Name())
		text, readErr := os.ReadFile(filepath.Join(home, writtenFile))
		level := codes.Written(text).OrUnknown()
		if errors.Is(readErr, fs.ErrNotExist) {
			var files []os.DirEntry
			if files, readErr = os.ReadDir(filepath.Join(home, written.UpperFolder)); readErr == nil && len(files) == 0 {
				level = codes.WrittenNothing
			}
		}
		all[folder.Name()], err = level, errors.Join(err, readErr)
	}
	return all, err
}

// noteWritten records a service's report, and returns what the whole disk has. g.mu is held.
func (g *serviceGroup) noteWritten(m *member, s guestwire.Status) codes.Written {
	if s.Written != "" {
		m.isWriting = !s.HasWrittenAll
	}
	if folder := folderOf(*m.Service); s.Written != "" && s.Written != g.written[folder] {
		g.written[folder] = s.Written
		g.vm.warnOfDisk(writeFile(filepath.Join(serviceDisks, folder, writtenFile), string(s.Written), 0o600))
	}
	level := codes.WrittenNothing
	for _, other := range g.written { // any order: With is commutative
		level = level.With(other)
	}
	return level
}

// hasWrittenAll reports whether each service that has reported has also ended in order. It is true for a nil group.
func (g *serviceGroup) hasWrittenAll() bool {
	if g == nil {
		return true
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return !slices.ContainsFunc(g.members, func(m *member) bool { return m.isWriting })
}
