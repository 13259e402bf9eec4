package attention

import (
	"strconv"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// BackupOnSameDisk is the kind for scheduled backups that would be lost together with their replica.
const BackupOnSameDisk = "backup-same-disk"

// ofBackupDisk only reminds of a place that the owner or the operator has chosen knowingly.
func ofBackupDisk(i api.Instance, s api.BackupStatus) []Finding {
	if !s.SameDisk {
		return nil
	}
	f := OfApp(Warning, BackupOnSameDisk, i, "the backups of "+ReplicaName(i, s.Slot)+" are on its own disk, and would be lost with that disk")
	f.About = strconv.Itoa(s.Slot)
	if s.SameDiskAccepted {
		f.Severity = Notice
	}
	return []Finding{f}
}
