package disks

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/durable"
)

// Standbys copy only the disk in use. If the owner returns to a disk that was set aside, and the holder dies before it
// has started on that disk, its successor would make an empty one of that name. So the label names such disks, and the
// successor notes them in elsewhereFile, in the run directory, until the VM has started there.
const (
	elsewhereFile = "elsewhere.json"
	maxAsideNames = 32
)

// namesSetAside returns the names of the VM's set-aside disks, here and on its former holder.
func namesSetAside(run string) (names []string, err error) {
	if err := durable.ReadJSONIfExists(filepath.Join(run, elsewhereFile), &names); err != nil {
		return nil, err
	}
	entries, err := durable.ReadDirIfExists(filepath.Join(filepath.Dir(run), asideDir))
	for _, e := range entries {
		if name, ok := strings.CutPrefix(e.Name(), filepath.Base(run)+"+"); ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)
	return names[:min(len(names), maxAsideNames)], err
}

// CheckDiskIsHere returns an error if only the VM's former holder has the disk of this name.
func (s *Store) CheckDiskIsHere(id, incarnation string) error {
	var elsewhere []string
	err := durable.ReadJSONIfExists(filepath.Join(s.runDir(id), elsewhereFile), &elsewhere)
	if err == nil && slices.Contains(elsewhere, incarnation) && !exists(s.asidePath(id, incarnation)) {
		return fmt.Errorf("only its former node has disk %s, so it does not start empty; start that node, or undo the rollback with form rollback", incarnation)
	}
	return err
}

// ForgetDisksElsewhere ends the refusals of CheckDiskIsHere, when the VM starts.
func (s *Store) ForgetDisksElsewhere(id string) error {
	return removeFile(filepath.Join(s.runDir(id), elsewhereFile))
}
