package written

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// packTime is the latest time that a file of a pack has, unless its build has chosen another.
var packTime = time.Date(2025, time.January, 1, 0, 0, 0, 0, time.UTC)

// Fit removes from a disk what would hide the files of a new pack, except data. It does nothing if the disk has last
// run with these layers. home is the disk's folder, whose overlay must not be mounted yet. Fit can rerun after a crash.
func Fit(home, layers string) (isNewPack bool, err error) {
	f, err := openFiles(home)
	if err != nil || f.Layers == layers && f.Next == nil {
		return false, err
	}
	isNewPack, f.Next = f.Layers != layers, &fitting{Layers: layers}
	if !isNewPack { // another pack was tried, and no program has run with it
		f.Next = nil
		return false, f.save(home)
	}
	if err := errors.Join(f.dropNoise(), f.fitCovers()); err != nil {
		return true, err
	}
	return true, errors.Join(f.dropLeftovers(), f.backdateStartUp(), f.save(home))
}

// SetEphemeral tells the next Fit the ephemeral paths of its release, so that Begin need not return ErrFitAgain.
func SetEphemeral(home string, paths []string) error {
	r, err := loadRecord(home)
	if err != nil || slices.Equal(r.Ephemeral, paths) {
		return err
	}
	r.Ephemeral = paths
	return r.save(home)
}

// dropNoise removes the ephemeral paths, and the files of the noisy folders. It leaves the folders, which a program may
// have made only at its first start.
func (f files) dropNoise() error {
	upper, err := os.OpenRoot(string(f.upper))
	if err != nil {
		return err
	}
	defer upper.Close()
	var errs []error
	for _, name := range f.Ephemeral {
		if name == "/" {
			errs = append(errs, f.upper.eachIn(name, func(name string) error { return upper.RemoveAll(name[1:]) }))
		} else if e, err := f.upper.findDirectly(name); e != nil {
			errs = append(errs, upper.RemoveAll(name[1:]))
		} else {
			errs = append(errs, err)
		}
	}
	for _, folder := range noisyFolders {
		e, err := f.upper.findDirectly(folder)
		if e != nil && e.IsDir() {
			err = filepath.WalkDir(e.file(), func(name string, d fs.DirEntry, err error) error {
				if err != nil || d.IsDir() {
					return err
				}
				return os.Remove(name)
			})
		}
		errs = append(errs, err)
	}
	return errors.Join(append(errs, f.dropCaches("/"))...)
}

// findDirectly is find for a path whose folders may be links. It follows none.
func (t tree) findDirectly(name string) (*entry, error) {
	if name != "/" {
		if parent, err := t.findDirectly(path.Dir(name)); parent == nil || !parent.IsDir() {
			return nil, err
		}
	}
	return t.find(name)
}

// dropCaches removes the caches in one folder. Python trusts a compiled file while the size and time of its source are
// unchanged, and all files of a pack have the same time.
func (f files) dropCaches(folder string) (err error) {
	for _, name := range cacheNames {
		cache, findErr := f.upper.find(path.Join(folder, name))
		if err = errors.Join(err, findErr); cache != nil && cache.IsDir() {
			err = errors.Join(err, os.RemoveAll(cache.file()))
		}
	}
	return err
}

func (f files) fitCovers() error {
	return f.eachCover("/", func(own, theirs *entry) error {
		if own.mergesWith(theirs) {
			return errors.Join(f.dropCaches(own.name), f.followAccess(own, theirs))
		}
		return f.fitCover(own, theirs)
	})
}

// followAccess gives a folder the owner and mode that the new pack has, unless a program has chosen others.
func (f files) followAccess(own, theirs *entry) error {
	was, known := f.Covered[own.name]
	if now := theirs.access(); known && own.access() == was.Access && now != was.Access {
		return errors.Join(os.Lchown(own.file(), int(now.UID), int(now.GID)), os.Chmod(own.file(), now.Mode))
	}
	return nil
}

// fitCover decides about an entry of the disk that hides one of the new pack.
func (f files) fitCover(own, theirs *entry) error {
	was, known := f.Covered[own.name]
	isCopy := own.isCopyOf(was) || !known && !f.IsComplete && own.seemsCopied()
	switch {
	case guestwire.IsWrittenByAgent(own.name):
		return nil
	case f.isNoise(own.name, own.Mode()):
		return os.RemoveAll(own.file())
	case isCopy && known && was.Access != theirs.access() && !own.hasJournal():
		return os.Remove(own.file())
	}
	if isSame, err := own.hasContentOf(theirs); isSame || err != nil {
		return err
	}
	if was.Digest != "" {
		if now, err := theirs.digest(); now == was.Digest || err != nil {
			return err
		}
	}
	isData, err := f.isData(own, isCopy)
	isChanged := was.Digest != "" || isCopy || f.IsComplete
	switch {
	case err != nil:
		return err
	case !isData, own.isWhiteout() && isChanged:
		return f.makeWay(own)
	case isChanged:
		f.Next.Conflicts = append(f.Next.Conflicts, own.name)
	default:
		f.Next.Doubts = append(f.Next.Doubts, own.name)
	}
	return nil
}

// seemsCopied stands in for isCopyOf if the record does not describe the previous pack's file.
func (e *entry) seemsCopied() bool {
	return e.Mode().IsRegular() && !e.ModTime().After(packTime) && e.hasAttribute("trusted.overlay.origin")
}

// makeWay removes an entry that is no data, with the journal that fits only that entry.
func (f files) makeWay(own *entry) error {
	if _, isListed := f.StartUp[own.name]; isListed {
		f.StartUp[own.name] = stamp{}
	}
	if own.hasJournal() {
		if err := os.Remove(own.file() + journalSuffix); err != nil {
			return err
		}
	}
	return os.RemoveAll(own.file())
}

// dropLeftovers removes the copies of files that the new pack lacks, and then their empty folders.
func (f files) dropLeftovers() (err error) {
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(f.Covered))) {
		if theirs, _ := f.pack.find(name); theirs != nil { // after an error, only copies go
			continue
		}
		own, findErr := f.upper.findDirectly(name)
		switch err = errors.Join(err, findErr); {
		case own == nil:
		case own.IsDir():
			err = errors.Join(err, f.dropCaches(name), removeIfEmpty(own.file()))
		case own.isWhiteout(), own.isCopyOf(f.Covered[name]) && !own.hasJournal():
			err = errors.Join(err, os.Remove(own.file()))
		}
	}
	return err
}

func removeIfEmpty(folder string) error {
	if err := os.Remove(folder); !errors.Is(err, unix.ENOTEMPTY) {
		return err
	}
	return nil
}

// backdateStartUp makes the start-up files older than those of the pack, which is what they are. Otherwise make, or
// Django's collectstatic, would never renew them.
func (f files) backdateStartUp() error {
	before := unix.NsecToTimespec(packTime.Add(-time.Hour).UnixNano())
	for name, listed := range f.StartUp { // any order: the files are independent
		own, err := f.upper.find(name)
		if err != nil {
			return err
		}
		if own == nil || listed != own.stamp() || listed.Modified <= before.Nano() {
			continue
		}
		if err := unix.UtimesNanoAt(unix.AT_FDCWD, own.file(), []unix.Timespec{before, before}, unix.AT_SYMLINK_NOFOLLOW); err != nil {
			return &fs.PathError{Op: "set the time of", Path: name, Err: err}
		}
		listed.Modified = before.Nano()
		f.StartUp[name] = listed
	}
	return nil
}
