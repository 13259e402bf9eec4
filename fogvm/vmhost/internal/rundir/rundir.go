// Package rundir names the files by which a Manager, a keeper and a shim find each other and their facts again.
package rundir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"golang.org/x/sys/unix"
)

// Files of a run directory.
const (
	SpecFile   = disks.DefinitionFile // vmspec.Spec: what to run; written by the Manager
	StateFile  = disks.StateFile      // SavedState: written by the keeper
	DiskFile   = disks.DiskFile
	LockFile   = "shim.lock" // locked by the live keeper and shim
	ShimOutput = "shim.out"
	ShimLog    = "shim.log"
	ConsoleLog = "console.log"
	AppLog     = "app.log"
	CacheDir   = ".cache"
)

// IsShimGone reports whether it is certain that no shim runs in dir.
func IsShimGone(dir string) bool {
	alive, err := IsShimAlive(dir)
	return err == nil && !alive
}

// IsShimAlive reports whether a process holds the shim's lock. An error means: unknown.
func IsShimAlive(dir string) (bool, error) {
	f, err := os.Open(filepath.Join(dir, LockFile))
	if errors.Is(err, os.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("look for a shim: %w", err)
	}
	defer f.Close()
	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err == nil || errors.Is(err, unix.EWOULDBLOCK) {
		return err != nil, nil
	}
	return false, fmt.Errorf("look for a shim: %w", err)
}

// SavedState is the content of StateFile. Only the keeper says which processes the VM has, because the
// Manager may kill them.
type SavedState struct {
	vmspec.Status
	KeeperPID int `json:"keeper_pid,omitempty"` // 0 in a stored state of version acb620b3, whose shim was the only process
}

// UsageDirOf returns the UsageDir that belongs to a run directory.
func UsageDirOf(runDir string) string { return filepath.Join(filepath.Dir(runDir), UsageDir) }

// UsageDir, in a Manager's Dir, has the readings that keepers have saved.
const UsageDir = ".usage"
