package guest

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/fogvm/guestwire"
)

func isFolder(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.IsDir()
}

// replaceFile atomically replaces path, even if it is a symlink.
func replaceFile(path, content string, mode fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	tmp := path + guestwire.DraftSuffix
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
