package backupjobs

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
)

// Places opens the places that a node's operator allows.
type Places struct {
	// Dir contains every folder with backups; "" allows no folders.
	Dir string
	// MakeDir creates Dir if it is missing. A folder that the operator has named may be a missing mount.
	MakeDir bool
	// Networks may be reached besides those for which GuestsReach is true.
	Networks    []netip.Prefix
	GuestsReach func(netip.Addr) (bool, error)
}

// ErrNotAllowed means that the node's operator does not allow a place.
var ErrNotAllowed = errors.New("the node's operator does not allow that")

// Open returns a place, and a function that releases it.
func (p Places) Open(a place.Address) (_ place.Place, release func(), err error) {
	if err := a.Check(); err != nil {
		return nil, nil, err
	}
	if a.IsS3() {
		bucket, err := place.OpenS3(a, p.checkAddress)
		if err != nil {
			return nil, nil, err
		}
		return bucket, bucket.Close, nil
	}
	folder, err := p.findFolder(a.To)
	if err == nil && p.MakeDir {
		err = os.MkdirAll(p.Dir, 0o700)
	}
	if err != nil {
		return nil, nil, err
	}
	return place.Below(place.Folder{Dir: p.Dir, CheckRoom: func(n int64) error { return checkRoom(p.nearestFolder(folder), n) }}, folder), func() {}, nil
}

// findFolder returns the path of a folder relative to Dir.
func (p Places) findFolder(to string) (string, error) {
	if p.Dir == "" {
		return "", fmt.Errorf("%w: it keeps no backups in folders; use s3://BUCKET/PATH, or have the operator set backup-dir", ErrNotAllowed)
	}
	folder, err := filepath.Clean(to), error(nil)
	if filepath.IsAbs(to) {
		folder, err = filepath.Rel(p.Dir, to)
	}
	if err != nil || !filepath.IsLocal(folder) || strings.Count(folder, "/") >= maxDepth {
		return "", fmt.Errorf("%w: %s is not in %s, or is too deep in it; name a folder there, or have the operator change backup-dir", ErrNotAllowed, to, p.Dir)
	}
	return folder, nil
}

const maxDepth = 8 // of a folder below Dir

// nearestFolder returns a folder below Dir, or its nearest parent that exists.
func (p Places) nearestFolder(folder string) string {
	for ; folder != "."; folder = filepath.Dir(folder) {
		if _, err := os.Stat(filepath.Join(p.Dir, folder)); err == nil {
			break
		}
	}
	return filepath.Join(p.Dir, folder)
}

// Describe returns the absolute path of a folder that Open accepts, and whether it is on the file system of
// the folder data.
func (p Places) Describe(to, data string) (path string, sameDisk bool, err error) {
	folder, err := p.findFolder(to)
	if err != nil {
		return "", false, err
	}
	var one, other unix.Stat_t
	err = errors.Join(unix.Stat(p.nearestFolder(folder), &one), unix.Stat(data, &other))
	return filepath.Join(p.Dir, folder), one.Dev == other.Dev, err
}

// Backups leave a tenth of their disk free, up to maxReserve bytes: VMs may run on the same disk.
const maxReserve = 10 << 30

func checkRoom(dir string, bytes int64) error {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return fmt.Errorf("measure the free space of %s: %w", dir, err)
	}
	free, reserve := fs.Bavail*uint64(fs.Bsize), min(fs.Blocks*uint64(fs.Bsize)/10, maxReserve)
	if free < reserve+uint64(bytes) {
		return fmt.Errorf("the disk of %s has %s free, and backups leave %s for other uses", dir, phrase.Bytes(free), phrase.Bytes(reserve))
	}
	return nil
}

func (p Places) checkAddress(to netip.Addr) error {
	if slices.ContainsFunc(p.Networks, func(n netip.Prefix) bool { return n.Contains(to) }) {
		return nil
	}
	allowed, err := p.GuestsReach(to)
	if err == nil && !allowed {
		err = fmt.Errorf("%w: %s is not on the public internet; the operator can add it to backup-networks", ErrNotAllowed, to)
	}
	return err
}
