package fogvm

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"
)

// A release checkpoint contains everything that the old program wrote before it ended. Most data is
// copied while the program runs. Then the VM stops and its shim copies the rest; see
// shim_final_copy.go. If the shim or QEMU is too old for that and the disk is small, the Manager
// compares the disk with the checkpoint instead.

const (
	// releaseCopyTimeout limits each of the two copies.
	releaseCopyTimeout = 5 * time.Minute
	// maxOfflineCopy is the most data that is read while the VM is down.
	maxOfflineCopy = 2 << 30
)

// checkpointBeforeRelease saves a VM's volumes before it changes to another pack, and stops the VM
// to do so. A failure does not prevent the release.
func (m *Manager) checkpointBeforeRelease(ctx context.Context, w *worker, want VM) {
	if m.cfg.CheckpointEvery <= 0 || w.have == nil || w.have.VM.VolumeBytes == 0 || w.have.VM.Pack == want.Pack ||
		w.currentVM() == nil && !volumesHaveData(m.volumesOf(w.id)) {
		return
	}
	if note, err := readVolumesNote(m.volumesOf(w.id)); err == nil && note.ReturnTo != "" {
		return // the pending restore saves the current content anyway
	}
	if err := m.checkpointRelease(ctx, w); err != nil && ctx.Err() == nil {
		m.log.Warn("the checkpoint before the release is incomplete", "instance", w.id, "err", err)
	}
}

func (m *Manager) checkpointRelease(ctx context.Context, w *worker) error {
	take := func(limit time.Duration, op string) (string, error) {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return m.autoCheckpoint(ctx, w.id, AutoRelease, "saved before the release of another pack", op)
	}
	waiting, cancel := context.WithTimeout(ctx, releaseCopyTimeout)
	defer cancel()
	if err := m.lockCopying(waiting); err != nil {
		return err
	}
	// Keep the lock while the guest stops: the final copy builds on the first.
	defer m.copying.Unlock()
	if w.currentVM() == nil {
		_, err := m.checkpointAtRest(w, take)
		return err
	}
	first, err := take(releaseCopyTimeout, opCopy)
	if err != nil {
		return err
	}
	last, err := take(releaseCopyTimeout, opStop)
	if err != nil && w.currentVM() == nil && ctx.Err() == nil {
		m.log.Info("cannot make the final copy of the volumes", "instance", w.id, "err", err)
		last, err = m.checkpointAtRest(w, take)
	}
	if err != nil || first == "" || last == "" {
		return err
	}
	return m.dropCheckpoint(m.volumesOf(w.id), first) // the final checkpoint inherits its blocks
}

// checkpointAtRest makes a checkpoint of a stopped VM's volumes, if that is quick enough.
func (m *Manager) checkpointAtRest(w *worker, take func(time.Duration, string) (string, error)) (string, error) {
	used, err := allocatedBytes(filepath.Join(m.volumesOf(w.id), diskFile))
	if err != nil {
		return "", err
	}
	if used > maxOfflineCopy {
		return "", fmt.Errorf("the volumes contain %d MiB: too much to read while the VM is down", used>>20)
	}
	name, err := take(finalCopyTimeout, opCopy)
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("reading the volumes took more than %s: %w", finalCopyTimeout, err)
	}
	return name, err
}
