package fogvm

import (
	"context"

	"github.com/formthefog/formation/fogvm/internal/disks"
)

// OpenCheckpoint is a checkpoint whose blocks can be read. The caller closes it.
type OpenCheckpoint = disks.OpenCheckpoint

// OpenCheckpoint opens a checkpoint that TakeCheckpoint or TakeCheckpointWithDisk has made. Its parts tell
// what has changed after the checkpoint since. If that one is unknown here, every block may have changed.
func (m *Manager) OpenCheckpoint(ctx context.Context, id, name, since string) (OpenCheckpoint, error) {
	return m.disks.OpenCheckpoint(ctx, id, name, since)
}
