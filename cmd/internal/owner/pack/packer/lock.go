package packer

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/fogvm/build/lockfile"
	"github.com/formthefog/formation/internal/whole"
)

// oldLockDays is the age of locked packages from which every build warns.
const oldLockDays = 30

// lockName returns the path of the Formfile's lock, as messages show it.
func (in buildInput) lockName() string { return in.source.name + lockfile.Suffix }

// hasForeignLock reports whether the lock's name belongs to another program's file, as with -f yarn.
func (in buildInput) hasForeignLock() bool {
	text, err := ReadFileStart(in.lockName(), lockfile.MaxBytes)
	return err == nil && filepath.Base(in.source.name) != "Formfile" && !lockfile.Resembles(text)
}

// loadLock returns nil if the Formfile has no lock, and an empty lock for a damaged one that the
// build replaces.
func (in buildInput) loadLock() (*lockfile.Lock, error) {
	text, err := ReadFileStart(in.lockName(), lockfile.MaxBytes+1)
	if errors.Is(err, fs.ErrNotExist) || in.hasForeignLock() {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	lock, err := lockfile.Parse(in.lockName(), text)
	if err != nil && in.noCache {
		return &lockfile.Lock{}, nil
	} else if err != nil {
		return nil, usererr.Errorf(api.ExitUsage, "%w", err).Hint("restore the file, or add --no-cache to write a new one with the newest packages")
	}
	return lock, nil
}

// updateLock writes the lock of a finished build if it has changed, and warns about old packages.
// A lock that cannot be written does not fail the build.
func (in buildInput) updateLock(ctx context.Context, old, next *lockfile.Lock) {
	if next == nil || in.generated {
		return
	}
	name := in.lockName()
	var err error
	switch {
	case len(next.Installs) == 0 && old == nil:
	case in.hasForeignLock():
		progress.Warn(ctx, KindLock, "%s is another program's file, so the packages are not locked\nhint: give the Formfile another name", name)
	case len(next.Installs) == 0:
		if err = os.Remove(name); err == nil {
			progress.Note(ctx, KindLock, "removed %s, because the Formfile has no INSTALL", name)
		}
	case old == nil || !bytes.Equal(old.Format(), next.Format()):
		if err = whole.Write(name, next.Format(), 0o644); err == nil {
			progress.Note(ctx, KindLock, "wrote %s: %s", name, describeLockChange(old, next))
		}
	}
	if err != nil {
		progress.Warn(ctx, KindLock, "cannot update %s, so others cannot rebuild this pack: %v\nhint: build in a folder that you may write to", name, err)
	}
	for _, install := range next.Installs {
		if days := int(time.Since(install.Resolved).Hours() / 24); days >= oldLockDays {
			progress.Warn(ctx, KindLock,
				"the packages of INSTALL were chosen %d days ago, and may lack security fixes\nhint: to take the newest ones, add --no-cache", days)
			return
		}
	}
}

func describeLockChange(old, next *lockfile.Lock) string {
	now := allPackages(next)
	text := phrase.Count(len(now), "package")
	if old == nil {
		return text + "; commit it with the Formfile"
	}
	before := allPackages(old)
	changed := slices.DeleteFunc(now, func(p lockfile.Package) bool { return slices.Contains(before, p) })
	text += ", " + phrase.Count(len(changed), "new version")
	if old.Base != "" && old.Base != next.Base {
		text += "; the base has changed"
	}
	return text
}

func allPackages(l *lockfile.Lock) (all []lockfile.Package) {
	for _, in := range l.Installs {
		all = append(all, in.Packages...)
	}
	return all
}
