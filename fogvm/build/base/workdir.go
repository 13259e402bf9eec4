package base

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

const workPrefix = "base-"

// A workDir is the folder of one build. It is locked while the build or one of its commands runs,
// so an unlocked folder belongs to a killed build.
type workDir struct {
	path string
	lock *os.File // the folder itself; inherited by mmdebstrap
}

// newWorkDir removes the folders of killed builds from parent, and creates a new one.
func newWorkDir(ctx context.Context, parent string) (*workDir, error) {
	if err := removeStaleWorkDirs(parent); err != nil {
		return nil, fmt.Errorf("clean up after a killed build: %w", err)
	}
	for ctx.Err() == nil {
		path, err := os.MkdirTemp(parent, workPrefix)
		if err != nil {
			return nil, err
		}
		lock, err := lockDir(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue // another build removed it before we locked it
		}
		return &workDir{path, lock}, err
	}
	return nil, ctx.Err()
}

func (w *workDir) remove() error {
	err := detachMounts(w.path)
	if err == nil {
		err = os.RemoveAll(w.path)
	}
	return errors.Join(err, w.lock.Close())
}

// lockDir locks a directory without waiting. ErrNotExist means that it is locked or was removed.
func lockDir(path string) (*os.File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		err = fs.ErrNotExist
	}
	if err == nil {
		_, err = os.Stat(path) // names are random, so this is still the same directory
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func removeStaleWorkDirs(parent string) error {
	list, err := os.ReadDir(parent)
	if err != nil {
		return err
	}
	for _, e := range list {
		if !e.IsDir() || !strings.HasPrefix(e.Name(), workPrefix) {
			continue
		}
		path := filepath.Join(parent, e.Name())
		lock, err := lockDir(path)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		if err := (&workDir{path, lock}).remove(); err != nil {
			return err
		}
	}
	return nil
}
