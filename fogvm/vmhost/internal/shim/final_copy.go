package shim

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/internal/codes"
)

// Before a release the volumes are copied while the old program runs. The final copy captures the
// program's later writes: QEMU stays paused after the guest's shutdown, and copies the changed
// blocks.

type finalCopy struct {
	ask  shimwire.Request
	done chan shimwire.Reply // buffered
}

func (l *finalCopy) replyError(err error) {
	l.done <- shimwire.Reply{Error: err.Error(), Code: codes.Of(err)}
}

// requestFinalCopy makes the next stop take a final copy. The channel delivers the result. It
// delivers nothing if a stop is already under way, or if the VM exits on its own.
func (s *shim) requestFinalCopy(r shimwire.Request) <-chan shimwire.Reply {
	last := &finalCopy{ask: r, done: make(chan shimwire.Reply, 1)}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finalCopy = last
	return last.done
}

// pauseOnShutdown makes QEMU (6.0 or later) stay after the guest's shutdown, which closes halted.
func (m *qemuProcess) pauseOnShutdown() (halted <-chan struct{}, err error) {
	there := make(chan struct{})
	m.mu.Lock()
	m.halted = there
	m.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), PauseTimeout)
	defer cancel()
	return there, m.qmp.ExecuteWith(ctx, "set-action", map[string]any{"shutdown": "pause"}, nil)
}

var errFrozen = errors.New("the VM is about to end")

func (m *qemuProcess) checkNotFrozen() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.frozen {
		return errFrozen
	}
	return nil
}

// finalCopyStep returns the stop step that makes the final copy. It pauses a guest that has not
// shut down in time, so the copy has the final content in that case too.
func (s *shim) finalCopyStep(m *qemuProcess, last *finalCopy) stopStep {
	over := make(chan struct{})
	return stopStep{"last copy", func() error {
		defer close(over)
		ctx, cancel := context.WithTimeout(context.Background(), disks.FinalCopyTimeout)
		defer cancel()
		m.mu.Lock()
		m.frozen = true
		m.mu.Unlock()
		m.disks.RefuseWaits(qemuEnds, true)
		err := m.qmp.Execute(ctx, "stop")
		lacksVolumes := last.ask.Name != "" && !m.tracksChangesSince(guestwire.VolumesSerial, last.ask.Since)
		if err == nil && (lacksVolumes || last.ask.DiskName != "" && !m.tracksChangesSince(guestwire.DiskSerial, last.ask.DiskSince)) {
			err = errors.New("QEMU has no record of the changes since the previous copy")
		}
		var reply shimwire.Reply
		if err == nil {
			reply, err = s.writeCopy(ctx, m, last.ask)
			reply.Disk = last.ask.DiskName != ""
		}
		if err != nil {
			err = fmt.Errorf("the last copy of the volumes: %w", err)
			reply.SetError(err)
		}
		last.done <- reply
		return err
	}, disks.FinalCopyTimeout + time.Second, over}
}
