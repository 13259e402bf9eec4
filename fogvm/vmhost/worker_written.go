package vmhost

import (
	"context"
	"slices"

	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/wakeup"
)

// Only a guest can tell what its disk has, because the host reads no file system. The worker keeps the guest's last
// word, and distrusts it after a VM has ended without shutting down.

// writtenLocked returns Status.Written. The caller holds w.mu.
func (w *worker) writtenLocked() codes.Written {
	switch {
	case w.isEphemeral:
		return codes.WrittenNothing
	case w.written == "" && w.hasData:
		return codes.WrittenData
	}
	return w.written
}

func (w *worker) setWritten(level codes.Written) {
	w.mu.Lock()
	differs := w.written != level
	w.written = level
	w.mu.Unlock()
	if !differs {
		return
	}
	if next := w.m.nextWorker(w.id); next != nil { // see heirLocked
		wakeup.Send(next.wake)
	}
	wakeup.Send(w.m.changed)
}

// recallWritten reads what the last VM of the run directory has said. No VM may run.
func (w *worker) recallWritten() {
	last := w.m.lastStatus(w.id, w.dir)
	if !last.HasWrittenAll && last.Written != codes.WrittenData {
		last.Written = ""
	}
	w.setWritten(last.Written)
	if last.Written == codes.WrittenData && w.have != nil {
		w.markHasData()
	}
}

// changesFiles reports whether want has other files than the disk has last run with.
func (w *worker) changesFiles(want vmspec.VM) bool {
	return w.have != nil && w.have.VM.Pack != "" && w.have.VM.Pack != want.Pack && !slices.Equal(w.have.VM.Lowers, want.Lowers)
}

// savedParts tells what a checkpoint includes.
type savedParts struct{ volumes, disk bool }

// checkpointBeforeRelease saves the data that the previous pack has left, and stops its VM to do so. Once that VM has
// ended, another call saves only if an app has written its first data while it stopped.
func (w *worker) checkpointBeforeRelease(ctx context.Context, want vmspec.VM) {
	if w.restoredFor != "" && w.restoredFor == want.Pack { // the restore has saved that data, and replaced it
		return
	}
	parts := savedParts{w.have.VM.VolumeBytes > 0, w.have.VM.Incarnation == want.Incarnation && w.currentStatus().Written.IsSomething()}
	if parts == (savedParts{}) || parts == w.saved && w.currentVM() == nil {
		return
	}
	w.m.disks.CheckpointBeforeRelease(ctx, w.id, w.have.VM.StopTimeout, parts.disk)
	w.saved = parts
}
