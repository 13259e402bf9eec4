package written

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"
)

// Most apps find their data by a relative path. A release that runs in another folder would start them empty.

// places are the folders to which an app's relative paths may refer, without links. "" means unknown.
type places struct {
	Workdir string
	Program string // of the first path in the entrypoint that is no program of the system
}

var systemFolders = []string{"/bin", "/sbin", "/lib", "/usr/bin", "/usr/sbin", "/usr/lib", "/usr/local/bin", "/usr/local/sbin", "/dev", "/proc"}

// resolve returns the entry that a path leads to, as if the tree were the root, or nil.
func (t tree) resolve(name string) (*entry, error) {
	root, err := os.Open(string(t))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	fd, err := unix.Openat2(int(root.Fd()), name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if err != nil {
		return nil, nil // a word of a command need not be a path at all
	}
	defer unix.Close(fd)
	top, topErr := os.Readlink(fmt.Sprint("/proc/thread-self/fd/", root.Fd()))
	file, err := os.Readlink(fmt.Sprint("/proc/thread-self/fd/", fd))
	if err := errors.Join(topErr, err); err != nil {
		return nil, err
	}
	return t.find(path.Join("/", strings.TrimPrefix(file, top)))
}

func (f files) findPlaces(s Setup) (places, error) {
	p := places{Workdir: path.Join("/", s.Workdir)}
	if e, err := f.pack.resolve(p.Workdir); err != nil {
		return p, err
	} else if e != nil {
		p.Workdir = e.name
	}
	for word := range strings.FieldsSeq(strings.Join(s.Entrypoint, " ")) {
		if !path.IsAbs(word) {
			continue
		}
		e, err := f.pack.resolve(word)
		if err != nil {
			return p, err
		} else if e == nil || isWithin(e.name, systemFolders) {
			continue
		}
		folder := e.name
		if !e.IsDir() {
			folder = path.Dir(folder)
		}
		if folder != "/" {
			p.Program = folder
			break
		}
	}
	return p, nil
}

// folders returns the places that are the app's own.
func (p places) folders() (folders []string) {
	for _, name := range []string{p.Workdir, p.Program} {
		if name != "" && name != "/" && !isWithin(name, folders) {
			folders = append(folders, name)
		}
	}
	return folders
}

// MoveError means that a release runs in another folder than the one with the app's data.
type MoveError struct{ From, To string }

func (e *MoveError) Error() string {
	return fmt.Sprintf("the app has data in %.200q, and the new release runs in %.200q without it; copy the data there first", e.From, e.To)
}

// Unwrap lets a move count as a conflict, which the owner settles in the same ways.
func (e *MoveError) Unwrap() error { return ConflictError{e.From} }

// findMove returns nil unless a place with data has been replaced by one without.
func (f files) findMove(next places, except []string) (*MoveError, error) {
	moves := []MoveError{{f.Places.Workdir, next.Workdir}}
	if f.Places.Program != next.Workdir {
		moves = append(moves, MoveError{f.Places.Program, next.Program})
	}
	for _, m := range moves {
		if m.From == m.To || m.From == "" || m.To == "" || isWithin(m.From, except) {
			continue
		}
		isLeft, err := f.hasDataIn(m.From, except)
		if err != nil {
			return nil, err
		} else if !isLeft {
			continue
		}
		if isCopied, err := f.hasDataIn(m.To, append([]string{m.From}, except...)); !isCopied || err != nil {
			return &m, err
		}
	}
	return nil, nil
}

// hasDataIn searches a folder, outside the folders below it that are in except. Of the root it reads only the files.
func (f files) hasDataIn(folder string, except []string) (has bool, err error) {
	if e, err := f.upper.findDirectly(folder); e == nil || !e.IsDir() {
		return false, err
	}
	var below []string
	for _, name := range except {
		if isWithin(name, []string{folder}) {
			below = append(below, name)
		}
	}
	if folder == "/" {
		err = f.upper.eachIn(folder, func(name string) error {
			e, err := f.upper.find(name)
			if e != nil && e.IsDir() {
				below = append(below, name)
			}
			return err
		})
	}
	if err != nil {
		return false, err
	}
	err = f.eachWritten(folder, below, func(e *entry, c class) error {
		if has = c == data && !e.isWhiteout(); has {
			return fs.SkipAll
		}
		return nil
	})
	return has, ignore(err, fs.SkipAll)
}
