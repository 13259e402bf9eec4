package fogvm

import (
	"context"
	"fmt"
	"io"

	"github.com/formthefog/formation/fogvm/internal/disks"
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
