package disks

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/confidential/custody"
)

// claimAttribute, on the top folder of a file system, names the replica that uses it. A clone keeps the key and
// the ID of its source's disk. Without the name, a host could put the source's header before the clone's files.
const claimAttribute = "user.formation.replica"

// checkClaim fails if the file system at top is another replica's, unless the owner has given this one its disk.
// claim writes this replica's name, if it is missing. It must precede seal, which ends the inheritance.
func (d *Disk) checkClaim(top *os.File) (claim func() error, err error) {
	u, err := d.keys.Unlocked()
	if err != nil {
		return nil, err
	}
	own, found := fmt.Sprintf("%s/%d", u.Launch.Instance, u.Launch.Slot), make([]byte, 256)
	n, err := unix.Fgetxattr(int(top.Fd()), claimAttribute, found)
	switch {
	case errors.Is(err, unix.ENODATA):
	case err != nil:
		return nil, fmt.Errorf("read the name of its replica: %w", err)
	case string(found[:n]) == own:
		return func() error { return nil }, nil
	case !d.found.Inherited:
		return nil, custody.ErrForeignDisk
	}
	return func() error {
		if err := unix.Fsetxattr(int(top.Fd()), claimAttribute, []byte(own), 0); err != nil {
			return err
		}
		return unix.Syncfs(int(top.Fd()))
	}, nil
}
