package written

import (
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"time"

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

// MoveError means that a release would run without the app's data in the folder From.
type MoveError struct {
	From string
	To   string // the release's folder; "" if a new mount hides From
	// IsOutdated means that To has data too, but none as new as that in From.
	IsOutdated bool
}

func (e *MoveError) Error() string {
	switch {
	case e.To == "":
		return fmt.Sprintf("the app has data in %.200q, which a new mount would hide; use a named volume, which gets a copy", e.From)
	case e.IsOutdated:
		return fmt.Sprintf("the app has newer data in %.200q than in %.200q, where the new release runs; keep the folder, or copy the data while nothing writes",
			e.From, e.To)
	}
	return fmt.Sprintf("the app has data in %.200q, and the new release runs in %.200q without it; keep the folder, or copy the data while nothing writes",
		e.From, e.To)
}

// Unwrap lets a move count as a conflict, which the owner settles in the same ways.
func (e *MoveError) Unwrap() error { return ConflictError{e.From} }

// findMove returns nil unless a place with data has been replaced by one without that data.
func (f files) findMove(next places, s Setup) (*MoveError, error) {
	if hidden, err := f.findHidden(s); hidden != "" || err != nil {
		return &MoveError{From: hidden}, err
	}
	from, to := f.Places.Workdir, next.Workdir
	ranInVolume := isWithin(from, f.Mounted) && isWithin(from, s.Mounted) && !isWithin(from, s.Merged)
	if ranInVolume && !isWithin(to, s.Mounted) {
		// The app has run in a volume, which this package cannot read.
		if copied, err := f.findNewestData(to, s.Mounted, true); copied.IsZero() || err != nil {
			return &MoveError{From: from, To: to}, err
		}
	}
	moves := []MoveError{{From: f.Places.Workdir, To: next.Workdir}}
	if f.Places.Program != next.Workdir {
		moves = append(moves, MoveError{From: f.Places.Program, To: next.Program})
	}
	for _, m := range moves {
		if m.From == m.To || m.From == "" || m.To == "" || isWithin(m.From, s.Mounted) {
			continue
		}
		written, err := f.findNewestData(m.From, slices.Concat(s.Mounted, below(m.From, m.To)), false)
		if err != nil {
			return nil, err
		}
		if written.IsZero() {
			continue
		}
		copied, err := f.findNewestData(m.To, append([]string{m.From}, s.Mounted...), true)
		m.IsOutdated = !copied.IsZero()
		if copied.Before(written) || err != nil {
			return &m, err
		}
	}
	return nil, nil
}

// below returns name if it is inside folder.
func below(folder, name string) []string {
	if isWithin(name, []string{folder}) {
		return []string{name}
	}
	return nil
}

// findHidden returns a path with data that a mount covers for the first time, and does not copy.
func (f files) findHidden(s Setup) (string, error) {
	for _, name := range s.Merged {
		if f.Places.Workdir == "" || isWithin(name, f.Mounted) { // the record knows no mounts, or the data was hidden before
			continue
		}
		e, err := f.upper.findDirectly(name)
		has := false
		if e != nil && e.IsDir() {
			var written time.Time
			written, err = f.findNewestData(name, slices.Concat(f.Mounted, slices.DeleteFunc(slices.Clone(s.Mounted), func(m string) bool { return m == name })), false)
			has = !written.IsZero()
		} else if e != nil {
			has, err = f.hasDataAt(e)
		}
		if has || err != nil {
			return name, err
		}
	}
	return "", nil
}

// findNewestData returns when the data in a folder was last written, or the zero time if there is none. A copy may keep
// its file's time, so with isCopy it counts when the file was made. It skips the folders below that are in except. Of
// the root it reads only the files.
func (f files) findNewestData(folder string, except []string, isCopy bool) (newest time.Time, err error) {
	if e, err := f.upper.findDirectly(folder); e == nil || !e.IsDir() {
		return newest, err
	}
	var skipped []string
	for _, name := range except {
		if isWithin(name, []string{folder}) {
			skipped = append(skipped, name)
		}
	}
	if folder == "/" {
		err = f.upper.eachIn(folder, func(name string) error {
			e, err := f.upper.find(name)
			if e != nil && e.IsDir() {
				skipped = append(skipped, name)
			}
			return err
		})
	}
	if err != nil {
		return newest, err
	}
	err = f.eachWritten(folder, skipped, func(e *entry, c class) error {
		at := e.ModTime()
		if isCopy {
			at = time.Unix(e.stat().Ctim.Unix())
		}
		if c == data && !e.isWhiteout() && at.After(newest) {
			newest = at
		}
		return nil
	})
	return newest, err
}
