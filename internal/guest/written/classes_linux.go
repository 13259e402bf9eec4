package written

import (
	"errors"
	"io/fs"
	"path/filepath"
)

// files are the two halves of a root file system.
type files struct {
	*record
	home        string
	upper, pack tree
}

func openFiles(home string) (files, error) {
	r, err := loadRecord(home)
	return files{r, home, tree(filepath.Join(home, UpperFolder)), tree(filepath.Join(home, PackFolder))}, err
}

// eachWritten visits the disk's files below a folder, except noise, copies, and those that a mount hides.
func (f files) eachWritten(folder string, visit func(*entry) error) error {
	return f.upper.eachIn(folder, func(name string) error {
		e, err := f.upper.find(name)
		if e == nil || f.isNoise(name, e.Mode()) || isWithin(name, f.Mounted) {
			return err
		}
		if e.IsDir() {
			return f.eachWritten(name, visit)
		}
		if f.isStartUp(e) {
			return visit(e)
		}
		// A link in the pack leads elsewhere, at worst to a file that this one is a true copy of.
		if theirs, _ := f.pack.find(name); theirs != nil && e.isCopyOf(theirs.original()) {
			return nil
		}
		return visit(e)
	})
}

// isStartUp judges the file alone, without its journal.
func (f files) isStartUp(e *entry) bool {
	listed := f.StartUp[e.name]
	listed.IsGiven = false
	return listed == e.stamp()
}

// hasDataBelow reports whether a folder contains data.
func (f files) hasDataBelow(folder string) (bool, error) {
	err := f.eachWritten(folder, func(e *entry) error {
		if f.isStartUp(e) {
			return nil
		}
		return fs.SkipAll
	})
	if errors.Is(err, fs.SkipAll) {
		return true, nil
	}
	return false, err
}

// isData judges an entry that is no noise. isCopy tells whether it is a copy of the pack's.
func (f files) isData(e *entry, isCopy bool) (bool, error) {
	if e.IsDir() {
		return f.hasDataBelow(e.name)
	}
	if e.hasJournal() {
		journal, err := f.upper.find(e.name + journalSuffix)
		if err != nil || journal != nil && !f.isStartUp(journal) {
			return true, err
		}
	}
	return !isCopy && !f.isStartUp(e), nil
}

// eachCover visits the pairs of entries that the disk and the pack have at one path. It visits two folders that merge
// before their content. It reads the pack's folders only, so a folder with many uploads costs nothing.
func (f files) eachCover(folder string, visit func(own, theirs *entry) error) error {
	return f.pack.eachIn(folder, func(name string) error {
		own, err := f.upper.find(name)
		if own == nil {
			return err
		}
		theirs, err := f.pack.find(name)
		if theirs == nil {
			return err
		}
		merges := own.mergesWith(theirs)
		if err := visit(own, theirs); errors.Is(err, fs.SkipDir) {
			return nil
		} else if err != nil || !merges {
			return err
		}
		return f.eachCover(name, visit)
	})
}

// listCovered returns the present value for record.Covered.
func (f files) listCovered() (map[string]original, error) {
	covered := map[string]original{}
	return covered, f.eachCover("/", func(own, theirs *entry) (err error) {
		if f.isNoise(own.name, own.Mode()) {
			return fs.SkipDir
		}
		o := theirs.original()
		o.Digest = f.Covered[own.name].Digest
		if o.Digest == "" && !own.mergesWith(theirs) && (!own.isCopyOf(o) || own.hasJournal()) {
			o.Digest, err = theirs.digest()
		}
		covered[own.name] = o
		return err
	})
}
