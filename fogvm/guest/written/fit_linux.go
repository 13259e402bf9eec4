package written

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/store/run"
)

// startUpTime is the time that a new pack gives to the start-up files.
var startUpTime = packTime.Add(-time.Hour)

// Pack describes the files below a disk's overlay.
type Pack struct {
	Name   string // differs whenever the files do
	Layers []Layer
}

// Layer is one of the folders that make up a Pack.
type Layer struct {
	ID     string // equal for layers with equal files; "" if unknown
	Folder string
}

func (p Pack) layerIDs() (ids []string) {
	for _, l := range p.Layers {
		ids = append(ids, l.ID)
	}
	return ids
}

// ErrUnfit means that files of the disk may still hide those of the new pack, so that no program must start.
var ErrUnfit = errors.New("the disk cannot make way for the release's files")

// Fit takes from a disk what would hide the files of a new pack, except data. It does nothing if the disk has last run
// with this pack. home is the disk's folder, whose overlay must not be mounted yet. Fit can rerun after a crash.
// isOtherPack is false if the previous boot had this pack too.
func Fit(home string, pack Pack) (isOtherPack bool, err error) {
	f, err := openFiles(home)
	switch {
	case err != nil, f.Pack == pack.Name && f.Next == nil:
		return false, err
	case f.Next == nil:
	case f.Next.Pack == pack.Name && f.Next.fitsSetupOf(f.record):
		return true, markUnfit(f.takeSteps(f.Next.Steps))
	default: // no program has run with that pack
		if err := f.undoSteps(f.Next.Steps); err != nil {
			return true, err
		}
		f.Next = nil
		if err := f.save(home); err != nil || f.Pack == pack.Name {
			return true, err
		}
	}
	if err := os.RemoveAll(filepath.Join(home, asideFolder)); err != nil {
		return true, err
	}
	if slices.Contains(f.Ephemeral, run.WholeDisk) {
		if err := f.upper.eachIn("/", func(name string) error { return os.RemoveAll(string(f.upper) + name) }); err != nil {
			return true, err
		}
	}
	if err := f.upper.eachIn("/", func(string) error { return fs.SkipAll }); err == nil { // empty: it fits any release
		empty := record{Pack: pack.Name, Layers: pack.layerIDs(), Ephemeral: f.Ephemeral}
		return true, empty.save(home)
	}
	f.hasOtherPack = true
	noiseErr := f.dropNoise()
	next, planErr := plan(f, pack)
	f.Next = next
	// A full disk that has no room for the record still runs the new files.
	return true, errors.Join(noiseErr, markUnfit(planErr), f.backdateStartUp(), f.save(home), markUnfit(f.takeSteps(next.Steps)))
}

func markUnfit(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrUnfit, err)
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

// dropNoise removes the files of the noisy folders. It leaves the folders, which a program may have made only at its
// first start.
func (f files) dropNoise() error {
	var errs []error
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
	return errors.Join(errs...)
}

// backdateStartUp makes the start-up files older than those of the pack, which is what they are. Otherwise make, or
// Django's collectstatic, would never renew them.
func (f files) backdateStartUp() error {
	before := unix.NsecToTimespec(startUpTime.UnixNano())
	for name, listed := range f.StartUp { // any order: the files are independent
		if listed.IsGiven || listed.Modified <= before.Nano() {
			continue
		}
		own, err := f.upper.find(name)
		if err != nil {
			return err
		}
		if own == nil || own.IsDir() || own.stat().Nlink > 1 { // another name of the file may be data
			continue
		}
		if c, err := f.classify(own); err != nil {
			return err
		} else if c != startUp {
			continue
		}
		if err := unix.UtimesNanoAt(unix.AT_FDCWD, own.file(), []unix.Timespec{before, before}, unix.AT_SYMLINK_NOFOLLOW); err != nil {
			return &fs.PathError{Op: "set the time of", Path: name, Err: err}
		}
		listed.Inode, listed.Modified = own.stat().Ino, before.Nano()
		f.StartUp[name] = listed
	}
	return nil
}
