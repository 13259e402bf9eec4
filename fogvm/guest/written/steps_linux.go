package written

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// step is a change to the upper folder. It can be repeated, and undone.
type step struct {
	Action   action
	Name     string
	From, To access // for changeAccess
}

type action uint8

// The values are stored.
const (
	setAside     action = iota // moves an entry into asideFolder, where its name is the index of the step
	hide                       // makes a whiteout
	changeAccess               // of a folder
)

// pathSet has files, and folders with all that they contain.
type pathSet map[string]bool

func (s pathSet) covers(name string) bool {
	for ; len(s) > 0 && name != "/"; name = path.Dir(name) {
		if s[name] {
			return true
		}
	}
	return false
}

func listSetAside(steps []step) pathSet {
	names := pathSet{}
	for _, s := range steps {
		if s.Action == setAside {
			names[s.Name] = true
		}
	}
	return names
}

// takeSteps goes on after an error, because each step brings a file of the pack to light.
func (f files) takeSteps(steps []step) error {
	if len(steps) == 0 {
		return nil
	}
	errs := []error{os.MkdirAll(filepath.Join(f.home, asideFolder), 0o700)}
	for i, s := range steps {
		file := string(f.upper) + s.Name
		switch s.Action {
		case setAside:
			errs = append(errs, moveUnlessDone(file, f.asideFile(i)))
		case hide:
			if err := unix.Mknod(file, unix.S_IFCHR, 0); ignore(err, fs.ErrExist) != nil {
				errs = append(errs, &fs.PathError{Op: "hide", Path: s.Name, Err: err})
			}
		case changeAccess:
			errs = append(errs, f.setAccess(s.Name, s.To))
		}
	}
	return errors.Join(errs...)
}

func (f files) undoSteps(steps []step) error {
	var errs []error
	for i, s := range slices.Backward(steps) {
		switch s.Action {
		case setAside:
			errs = append(errs, moveUnlessDone(f.asideFile(i), string(f.upper)+s.Name))
		case hide:
			e, err := f.upper.findDirectly(s.Name)
			if e != nil && e.isWhiteout() {
				err = os.Remove(e.file())
			}
			errs = append(errs, err)
		case changeAccess:
			errs = append(errs, f.setAccess(s.Name, s.From))
		}
	}
	return errors.Join(errs...)
}

func (f files) asideFile(step int) string {
	return filepath.Join(f.home, asideFolder, strconv.Itoa(step))
}

// moveUnlessDone replaces nothing.
func moveUnlessDone(from, to string) error {
	err := unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_NOREPLACE)
	if err == nil || isAbsent(err) || errors.Is(err, fs.ErrExist) {
		return nil
	}
	return &os.LinkError{Op: "move", Old: from, New: to, Err: err}
}

func (f files) setAccess(folder string, a access) error {
	e, err := f.upper.findDirectly(folder)
	if e == nil || !e.IsDir() {
		return err
	}
	return errors.Join(os.Lchown(e.file(), int(a.UID), int(a.GID)), os.Chmod(e.file(), a.Mode))
}
