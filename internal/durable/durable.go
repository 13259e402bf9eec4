// Package durable writes files so that a crash leaves their old or their new content, never a
// mixture. It does not coordinate writers: of two at once, the later one wins.
package durable

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// CrashPoint is called between any two steps that change files. Tests replace it to inspect what a
// crash at that point would leave.
var CrashPoint = func(what string) {}

// WriteJSON replaces a file atomically, but not durably. That suits the shim's state, which is
// meaningless after a host crash.
func WriteJSON(path string, v any) error {
	return replaceJSONFile(path, v, func(*os.File) error { return nil })
}

// SaveJSON replaces a file durably: after a host crash it has the old or the new content.
func SaveJSON(path string, v any) error {
	if err := replaceJSONFile(path, v, SyncFile); err != nil {
		return err
	}
	return SyncFolder(filepath.Dir(path))
}

func replaceJSONFile(path string, v any, complete func(*os.File) error) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	tmp, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	_, err = tmp.Write(data)
	if err == nil {
		err = complete(tmp)
	}
	err = errors.Join(err, tmp.Close())
	if err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("write %s: %w", filepath.Base(path), err), os.Remove(tmp.Name()))
	}
	return nil
}

// SyncFile is a variable so that tests can inspect the files at each sync.
var SyncFile = (*os.File).Sync

// SyncFolder makes the names in a folder durable.
func SyncFolder(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	if err := errors.Join(SyncFile(f), f.Close()); err != nil {
		return fmt.Errorf("sync %s: %w", filepath.Base(dir), err)
	}
	return nil
}

// ReadJSON decodes a file into v.
func ReadJSON(path string, v any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(data, v); err != nil {
		return fmt.Errorf("%s is damaged: %w", filepath.Base(path), err)
	}
	return nil
}

// ReadJSONIfExists is ReadJSON, except that a missing file leaves v unchanged.
func ReadJSONIfExists(path string, v any) error {
	if err := ReadJSON(path, v); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// ReadDirIfExists is os.ReadDir, except that a missing folder is empty.
func ReadDirIfExists(dir string) ([]os.DirEntry, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return entries, err
}

// CanStat reports whether a file or folder is known to exist. Any error counts as its absence.
func CanStat(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
