package fogvm

import (
	"context"
	"fmt"
	"io"

	"github.com/formthefog/formation/fogvm/internal/disks"
	"github.com/formthefog/formation/internal/replication/disklog"
)

func checkVMID(id string) error {
	if !disks.IDPattern.MatchString(id) {
		return fmt.Errorf("%.200q is not the ID of a VM", id)
	}
	return nil
}

// SendCheckpoints gives a VM the same checkpoints here and on the standby that calls ReceiveCheckpoints.
// The standby deletes those that were deleted here, and each node gets those that it never had. speed is
// in bytes per second; 0 means no limit. The caller closes conn when ctx ends.
func (m *Manager) SendCheckpoints(ctx context.Context, id string, conn io.ReadWriter, speed int64) error {
	if err := checkVMID(id); err != nil {
		return err
	}
	return m.disks.SendCheckpoints(ctx, id, conn, speed)
}

// ReceiveCheckpoints is the standby's side of SendCheckpoints.
func (m *Manager) ReceiveCheckpoints(ctx context.Context, id string, conn io.ReadWriter) error {
	if err := checkVMID(id); err != nil {
		return err
	}
	return m.disks.ReceiveCheckpoints(ctx, id, conn)
}

// CheckpointsStamp returns a text that changes when the set of a VM's checkpoints does.
func (m *Manager) CheckpointsStamp(id string) (string, error) {
	if err := checkVMID(id); err != nil {
		return "", err
	}
	return m.disks.CheckpointsStamp(id)
}

// SaveCopy keeps the present content of a VM's copy as a checkpoint, before another node's writes replace
// it. The next SendCheckpoints of the holder fetches the checkpoint. The caller lends the disks to no VM
// meanwhile.
func (m *Manager) SaveCopy(ctx context.Context, id, why string) error {
	var files disklog.Files
	err := m.withIdleDisks(id, false, func() (err error) {
		if m.disks.HasCopy(id) {
			files, err = m.disks.CopyFiles(ctx, id, "")
		}
		return err
	})
	if err != nil {
		return err
	}
	return m.disks.SaveCopy(ctx, id, files, why)
}
