package guest

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// adaptToNewLayers removes compiled Python files from the disk if the layers have changed since the
// last boot. The overlay must not be mounted yet.
//
// Python trusts a compiled file while the size and time of its source are unchanged. All files of a
// pack have the same time, so an edit that keeps the size would run the old code.
func adaptToNewLayers(disk string, lowers []string, layers string) error {
	mark := filepath.Join(disk, "layers")
	if old, err := os.ReadFile(mark); err == nil && string(old) == layers {
		return nil
	}
	if err := removePythonCaches(filepath.Join(disk, "upper"), lowers, "."); err != nil {
		return err
	}
	return replaceFile(mark, layers, 0o600)
}

// removePythonCaches removes the compiled Python files below a folder of upper. It enters only
// folders that also exist in a layer, because sources elsewhere do not come from a layer.
func removePythonCaches(upper string, lowers []string, folder string) error {
	entries, err := os.ReadDir(filepath.Join(upper, folder))
	if err != nil {
		return err
	}
	var errs []error
	for _, e := range entries {
		path := filepath.Join(folder, e.Name())
		switch {
		case !e.IsDir():
		case e.Name() == "__pycache__":
			errs = append(errs, os.RemoveAll(filepath.Join(upper, path)))
		case slices.ContainsFunc(lowers, func(lower string) bool { return isFolder(filepath.Join(lower, path)) }):
			errs = append(errs, removePythonCaches(upper, lowers, path))
		}
	}
	return errors.Join(errs...)
}

func isFolder(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.IsDir()
}

// replaceFile atomically replaces path, even if it is a symlink.
func replaceFile(path, content string, mode fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	tmp := path + ".form-new"
	err := os.WriteFile(tmp, []byte(content), mode)
	if err == nil {
		err = os.Chmod(tmp, mode)
	}
	if err == nil {
		err = os.Rename(tmp, path)
	}
	if err != nil {
		if removeErr := os.Remove(tmp); !errors.Is(removeErr, fs.ErrNotExist) {
			err = errors.Join(err, removeErr)
		}
	}
	return err
}
