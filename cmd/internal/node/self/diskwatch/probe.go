package diskwatch

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// ProbeFile is the name of the file that a probe overwrites.
const ProbeFile = ".disk-probe"

// A disk is full below leastFree bytes. It stays full until it has enoughFree, or an eighth of a small disk.
const (
	leastFree  = 1 << 20
	enoughFree = 32 << 20
)

// NewProbe returns a Config.Probe for the file systems of these folders. It must not be called concurrently.
func NewProbe(dirs ...string) func() error {
	wasFull := false
	return func() (err error) {
		seen := map[unix.Fsid]bool{}
		for _, dir := range dirs {
			var fs unix.Statfs_t
			if statErr := unix.Statfs(dir, &fs); statErr != nil || seen[fs.Fsid] {
				err = errors.Join(err, statErr)
				continue
			}
			seen[fs.Fsid] = true
			err = errors.Join(err, overwriteBlock(filepath.Join(dir, ProbeFile)), checkRoom(fs, wasFull))
		}
		wasFull = errors.Is(err, unix.ENOSPC)
		return err
	}
}

func overwriteBlock(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|unix.O_DSYNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, 4096))
	return errors.Join(err, f.Close())
}

// checkRoom does not count the blocks that are reserved for root, because VMs write without privileges.
func checkRoom(fs unix.Statfs_t, wasFull bool) error {
	block, least := uint64(fs.Bsize), uint64(leastFree)
	if wasFull {
		least = max(least, min(enoughFree, fs.Blocks*block/8))
	}
	if fs.Blocks > 0 && fs.Bavail*block < least || fs.Files > 0 && fs.Ffree == 0 {
		return unix.ENOSPC
	}
	return nil
}
