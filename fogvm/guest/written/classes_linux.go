package written

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/internal/codes"
)

// class is that of a file that is no noise, by how much there is to lose.
type class int

const (
	copied class = iota
	startUp
	data
)

// files are the two halves of a root file system.
type files struct {
	*record
	home        string
	upper, pack tree
	// hasOtherPack means that pack is not the one that the programs have run with.
	hasOtherPack bool
}

func openFiles(home string) (files, error) {
	r, err := loadRecord(home)
	return files{record: r, home: home, upper: tree(filepath.Join(home, UpperFolder)), pack: tree(filepath.Join(home, PackFolder))}, err
}

// classify judges a file together with its journals.
func (f files) classify(e *entry) (class, error) {
	c, err := f.classifyAlone(e)
	journals, listErr := e.listJournals()
	for _, journal := range journals {
		if journal.Size() > 0 {
			other, otherErr := f.classifyAlone(journal)
			c, err = max(c, other), errors.Join(err, otherErr)
		}
	}
	return c, errors.Join(err, listErr)
}

// hasDataAt reports whether removing a file or folder would lose data. A deletion is none, and neither is the empty
// file that a mount has needed.
func (f files) hasDataAt(e *entry) (has bool, err error) {
	isLoss := func(e *entry, c class) bool {
		return c == data && !e.isWhiteout() && (e.Size() > 0 || !slices.Contains(f.Mounted, e.name))
	}
	if !e.IsDir() {
		c, err := f.classify(e)
		return isLoss(e, c) && !e.isEmptyJournal(), err
	}
	err = f.eachWritten(e.name, nil, func(e *entry, c class) error {
		if has = isLoss(e, c); has {
			return fs.SkipAll
		}
		return nil
	})
	return has, ignore(err, fs.SkipAll)
}

// mustStay reports whether an entry may not make way for a new pack. Besides data, that is a start-up file at a path
// that no pack had, if the app may have data: its key, for one, cannot be made again.
func (f files) mustStay(e *entry) (bool, error) {
	if has, err := f.hasDataAt(e); has || err != nil {
		return has, err
	}
	listed, isListed := f.StartUp[e.name]
	if _, hides := f.Covered[e.name]; hides || !isListed || listed.IsGiven || !e.Mode().IsRegular() || e.Size() == 0 {
		return false, nil
	}
	level, err := f.findLevel()
	return level == codes.WrittenData || len(f.Mounted) > 0, err
}

// classifyAlone judges a file without its journals.
func (f files) classifyAlone(e *entry) (class, error) {
	if is, err := f.isStartUp(e); is || err != nil {
		return startUp, err
	}
	if is, err := f.isCopy(e); is || err != nil {
		return copied, err
	}
	return data, nil
}

func (f files) isStartUp(e *entry) (bool, error) {
	listed, now := f.StartUp[e.name], e.stamp()
	switch {
	case listed == stamp{} || listed.Size != now.Size:
		return false, nil
	case listed.Inode == now.Inode && (listed.Modified == now.Modified || e.ModTime().Equal(startUpTime)):
		return true, nil
	case listed.Digest == "":
		return false, nil
	}
	digest, err := e.digest()
	return digest == listed.Digest, ignore(err, fs.ErrNotExist)
}

func (f files) isCopy(e *entry) (bool, error) {
	if inode, isEdited := f.Edited[e.name]; isEdited && inode == e.stat().Ino {
		return false, nil
	}
	if was, isKnown := f.Covered[e.name]; isKnown {
		return e.isCopyOf(was), nil
	}
	if f.hasOtherPack {
		return !f.IsComplete && e.seemsCopied(), nil
	}
	theirs, err := f.pack.findDirectly(e.name)
	return theirs != nil && e.isCopyOf(theirs.original()), err
}

// counts reports whether an entry is no noise, and lies outside the given folders.
func (f files) counts(e *entry, except []string) bool {
	return !isNoise(e.name, e.Mode()) && !e.isEmptyJournal() && !isWithin(e.name, f.Ephemeral) && !isWithin(e.name, except) && !f.isFrameworkCache(e)
}

func (f files) isFrameworkCache(e *entry) bool {
	return e.IsDir() && slices.ContainsFunc(f.Places.folders(), func(folder string) bool {
		name, isBelow := strings.CutPrefix(e.name, folder+"/")
		return isBelow && slices.Contains(frameworkCaches, name)
	})
}

// eachWritten visits the start-up files and the data below a folder, outside the folders in except. It judges each
// file without its journals.
func (f files) eachWritten(folder string, except []string, visit func(*entry, class) error) error {
	return f.upper.eachIn(folder, func(name string) error {
		e, err := f.upper.find(name)
		if e == nil || !f.counts(e, except) {
			return err
		}
		if e.IsDir() {
			return f.eachWritten(name, except, visit)
		}
		c, err := f.classifyAlone(e)
		if c == copied || err != nil {
			return err
		}
		return visit(e, c)
	})
}

// updateCovered adds the pack's entries that the disk hides by now to record.Covered. It visits each file that hides one.
// It reads the pack's folders only, so a folder with many uploads costs nothing.
func (f files) updateCovered(visit func(*entry, class)) (isChanged bool, err error) {
	describe := func(name string, needsDigest bool) error {
		o, isKnown := f.Covered[name]
		if isKnown && (!needsDigest || o.Digest != "" || o.Access.Mode.IsDir()) {
			return nil
		}
		theirs, err := f.pack.find(name)
		if theirs == nil {
			return err
		}
		o = theirs.original()
		if needsDigest && !theirs.IsDir() {
			if o.Digest, err = theirs.digest(); err != nil {
				return err
			}
		}
		f.Covered[name], isChanged = o, true
		return nil
	}
	compared := 0
	var update func(name string) error
	update = func(name string) error {
		own, err := f.upper.find(name)
		if own == nil || isNoise(name, own.Mode()) {
			return err
		}
		if err := describe(name, false); err != nil {
			return err
		}
		hidesFolder := f.Covered[name].Access.Mode.IsDir()
		if hidesFolder && own.isTransparent() {
			return f.pack.eachIn(name, update)
		}
		isDoubtful, err := f.mayBeEdited(own)
		if isDoubtful && compared < maxCompared {
			compared++
			err = f.noteEdit(own)
		}
		if err != nil {
			return err
		}
		if !own.IsDir() {
			c, err := f.classify(own)
			visit(own, c)
			if c == copied || err != nil {
				return err
			}
		}
		if hidesFolder {
			return f.pack.eachBelow(name, func(theirs *entry) error { return describe(theirs.name, true) })
		}
		return describe(name, true)
	}
	err = f.pack.eachIn("/", update)
	return isChanged, err
}

func ignore(err, expected error) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}
