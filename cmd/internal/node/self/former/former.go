// Package former sets everything in a data folder aside, so that a new node can start there.
//
// Guarantees: nothing is deleted. The files move to a folder inside the data folder, which may therefore be
// a mount point. After a crash, the next call of Finish moves the rest.
//
// Not guaranteed: that no VM uses the files. The caller stops the VMs, and holds the folder's lock.
package former

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/internal/whole"
)

// pending is the folder whose presence asks for the move. form node add and form node rm create it too.
const pending = "former"

// Request makes the next Finish set the node aside.
func Request(data string) error {
	return errors.Join(os.MkdirAll(filepath.Join(data, pending), 0o700), whole.SyncDir(data))
}

// IsRequested reports whether Finish has work to do.
func IsRequested(data string) bool {
	info, err := os.Lstat(filepath.Join(data, pending))
	return err == nil && info.IsDir()
}

// Finish carries a request out, and returns the folder that has the files now.
func Finish(data string, now time.Time) (string, error) {
	entries, err := os.ReadDir(data)
	if err != nil {
		return "", err
	}
	dir := filepath.Join(data, pending)
	for _, e := range entries {
		if name := e.Name(); name != "lock" && name != "lost+found" && !strings.HasPrefix(name, pending) {
			if err := os.Rename(filepath.Join(data, name), filepath.Join(dir, name)); err != nil {
				return "", err
			}
		}
	}
	if err := errors.Join(whole.SyncDir(dir), whole.SyncDir(data)); err != nil {
		return "", err
	}
	for ; ; now = now.Add(time.Second) {
		final := dir + now.UTC().Format("-20060102-150405")
		if _, err := os.Lstat(final); errors.Is(err, fs.ErrNotExist) {
			return final, errors.Join(os.Rename(dir, final), whole.SyncDir(data))
		} else if err != nil {
			return "", err
		}
	}
}
