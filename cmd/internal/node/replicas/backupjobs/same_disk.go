package backupjobs

import (
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
)

// diskCheckTimeout ends the wait for a file system that hangs, as a NAS may.
const diskCheckTimeout = time.Second

// isOnDataDisk reports whether a place is a folder on the file system of the node's data. A folder that cannot be
// examined is not: the backups in it fail, and report why.
func (s *Service) isOnDataDisk(to place.Address) bool {
	if to.To == "" || to.IsS3() {
		return false
	}
	checked := s.diskChecks.DoChan(to.To, func() (any, error) {
		_, isSame, err := s.cfg.Places.Describe(to.To, s.cfg.Data)
		return isSame, err
	})
	select {
	case r := <-checked:
		return r.Err == nil && r.Val.(bool)
	case <-time.After(diskCheckTimeout):
		return false
	}
}
