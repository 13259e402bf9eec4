package fogvm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/crdt/codes"
	"github.com/formthefog/formation/fogvm/internal/disks"
	"github.com/formthefog/formation/fogvm/internal/durable"
	"github.com/formthefog/formation/internal/wakeup"
)

// A replica's next VM (see VM.Next) has a worker and a run directory of its own. Once Sync names it
// as the VM itself, it is the heir, and gets all new connections. The replica's own worker then
// stops the old VM, renames the heir's directory to its own, and adopts the running VM. After a
// crash at any point, the next Sync leads to the same steps.

// NextID returns the ID by which Mesh and MeshNews reach the VM of a Status.Next.
func NextID(id string) string { return id + disks.NextSuffix }

// How long the connections of a VM may take to end before a release or a move stops it. Without an heir,
// new connections wait meanwhile.
const (
	drainWithHeir = 15 * time.Second
	drainAlone    = 3 * time.Second
)

// desiredNext is desiredVM for the worker of a next VM.
func (m *Manager) desiredNext(w *worker) (vm VM, listed, known bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	vm, listed = m.desired[w.id]
	_, faulty := m.invalid[w.id]
	switch {
	case m.draining:
		return VM{ID: w.id, Incarnation: w.currentStatus().Incarnation}, true, true
	case m.desired == nil || faulty && !listed:
		return vm, false, false
	case m.heirLocked(w.id) == w:
		return vm, true, true
	case vm.Run && vm.Next != nil:
		return *vm.Next, true, true
	}
	return VM{}, false, true
}

// heirLocked returns the worker of the next VM, if that VM has the disk that the replica should use
// now. The caller holds m.mu.
func (m *Manager) heirLocked(id string) *worker {
	want, next, own := m.desired[id], m.nextWorkers[id], m.workers[id]
	if !want.Run || want.Copied || m.draining || next == nil || own == nil || next.currentStatus().Incarnation != want.Incarnation {
		return nil
	}
	own.mu.Lock()
	defer own.mu.Unlock()
	if own.incarnation == want.Incarnation {
		return nil
	}
	return next
}

func (m *Manager) heirOf(id string) *worker {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.heirLocked(id)
}

func (m *Manager) nextWorker(id string) *worker {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.nextWorkers[id]
}

// nextStatusLocked returns the Status.Next of a VM. The caller holds m.mu.
func (m *Manager) nextStatusLocked(id string) *Status {
	next := m.nextWorkers[id]
	if next == nil {
		return nil
	}
	s := next.currentStatus()
	s.Serves = m.heirLocked(id) == next
	return &s
}

// inherit replaces the worker's VM by its heir.
func (w *worker) inherit(ctx context.Context, heir *worker, want VM) error {
	w.drainTime = drainWithHeir
	if err := w.stopAndBorrow(ctx, want); err != nil {
		return err
	}
	if w.loan.rule != nil { // the heir has no log
		return diskRefusal{codes.AwaitsCopy.Wrap(errors.New("waits until the copying of its data has ended"))}
	}
	if err := w.clearRunDir(ctx, replacedByUpdate); err != nil {
		return err
	}
	w.moving.Lock()
	defer w.moving.Unlock()
	defer wakeup.Send(w.m.changed)
	heir.dismiss()
	if !wakeup.Wait(ctx, heir.done) {
		return ctx.Err()
	}
	if w.m.nextWorker(w.id) != heir {
		return nil // its release was given up meanwhile
	}
	durable.CrashPoint("about to inherit")
	err := os.Rename(heir.dir, w.dir)
	if err == nil {
		w.unsure = true
		durable.CrashPoint("inherited")
		err = errors.Join(durable.SyncFolder(filepath.Dir(w.dir)), w.inspectRunDir(ctx))
		w.resetBackoff()
	} else if errors.Is(err, fs.ErrNotExist) { // it never got a directory
		err = nil
	}
	m, last := w.m, heir.currentStatus()
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.nextWorkers, w.id)
	if _, stayed := os.Lstat(heir.dir); stayed == nil {
		m.nextWorkers[w.id] = newNextWorker(m, w.id)
		wakeup.Send(m.wake)
	} else if w.currentVM() != nil {
		w.updateStatus(func(st *Status) {
			last.Launches += st.Launches
			*st = last
		})
	}
	if err != nil {
		return fmt.Errorf("switch to the next VM: %w", err)
	}
	return nil
}

func newNextWorker(m *Manager, id string) *worker {
	w := newWorker(m, id)
	w.name, w.dir = NextID(id), filepath.Join(m.cfg.Dir, NextID(id))
	return w
}

func (w *worker) isNext() bool { return w.name != w.id }

// WhyUndone is the AsideDisk.Why of a release that was given up before it had become ready. It is stored on disk.
const WhyUndone = "its release failed, and was undone"

// isUndone reports whether a replica has left a disk in order to run its fallback.
func (m *Manager) isUndone(id, incarnation string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	vm := m.desired[id]
	return vm.IsFallback && vm.Incarnation != incarnation
}
