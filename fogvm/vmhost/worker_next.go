package vmhost

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/wakeup"
)

// A replica's next VM (see VM.Next) has a worker and a run directory of its own. Once Sync names it
// as the VM itself, it is the heir, and gets all new connections. The replica's own worker then
// stops the old VM, renames the heir's directory to its own, and adopts the running VM. After a
// crash at any point, the next Sync leads to the same steps.
//
// The two disks may have the same name, if the old VM has written nothing. It can still do so until it has stopped, so
// new connections wait. If it has, the heir is dropped, and the replica restarts on its own disk. The heir of a
// copied replica has no log, and begins one before the first connection reaches it.

// NextID returns the ID by which Mesh and MeshNews reach the VM of a Status.Next.
func NextID(id string) string { return id + disks.NextSuffix }

// How long the connections of a VM may take to end before a release or a move stops it. Without an heir,
// new connections wait meanwhile.
const (
	drainWithHeir = 15 * time.Second
	drainAlone    = 3 * time.Second
)

// desiredNext is desiredVM for the worker of a next VM.
func (m *Manager) desiredNext(w *worker) (vm vmspec.VM, listed, known bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	vm, listed = m.desired[w.id]
	_, faulty := m.invalid[w.id]
	switch {
	case m.draining:
		return vmspec.VM{ID: w.id, Incarnation: w.currentStatus().Incarnation}, true, true
	case m.desired == nil || faulty && !listed:
		return vm, false, false
	case m.heirLocked(w.id) == w:
		return vm, true, true
	case vm.Run && vm.Next != nil:
		return *vm.Next, true, true
	}
	return vmspec.VM{}, false, true
}

// heirLocked returns the worker of the next VM, if that VM has the disk that the replica should use
// now. The caller holds m.mu.
func (m *Manager) heirLocked(id string) *worker {
	want, next, own := m.desired[id], m.nextWorkers[id], m.workers[id]
	if !want.Run || m.draining || next == nil || own == nil {
		return nil
	}
	s := next.currentStatus()
	own.mu.Lock()
	defer own.mu.Unlock()
	switch {
	case s.Incarnation != want.Incarnation:
		return nil
	case own.incarnation != want.Incarnation, next.dismissed.Err() != nil: // or inherit is under way
		return next
	case s.Restart == want.Restart && own.restart != want.Restart && own.writtenLocked() == codes.WrittenNothing:
		return next
	}
	return nil
}

// yieldsName reports whether another disk goes on with the name of the worker's. A replica's own disk yields only to
// that of its heir.
func (w *worker) yieldsName(incarnation string) bool {
	w.m.mu.Lock()
	defer w.m.mu.Unlock()
	other := w.m.heirLocked(w.id)
	if w.isNext() {
		other = w.m.workers[w.id]
	}
	return incarnation != "" && other.hasDiskNamed(incarnation)
}

// hasDiskNamed is false for a nil worker.
func (w *worker) hasDiskNamed(incarnation string) bool {
	if w == nil {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.incarnation == incarnation
}

// switchPatience limits how long a connection waits for a switch.
const switchPatience = 2 * time.Minute

// findServing returns the worker that gets the new connections of w's replica. It waits while that is an heir which
// must not get any yet. Unless it fails, it returns with w.moving locked for reading.
func (m *Manager) findServing(ctx context.Context, w *worker) (*worker, error) {
	for {
		w.moving.RLock()
		m.mu.Lock()
		heir, want := m.heirLocked(w.id), m.desired[w.id]
		m.mu.Unlock()
		if heir == nil || !want.Copied && !w.hasDiskNamed(want.Incarnation) {
			return cmp.Or(heir, w), nil
		}
		isWorking := !wakeup.IsClosed(heir.done) // false once the Manager has ended
		w.moving.RUnlock()
		waiting, cancel := context.WithTimeout(ctx, switchPatience)
		isOver := isWorking && wakeup.Wait(waiting, heir.done)
		cancel()
		if !isOver {
			return nil, fmt.Errorf("%s is switching to its next VM: %w", w.id, ErrNotRunning)
		}
	}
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
func (m *Manager) nextStatusLocked(id string) *vmspec.Status {
	next := m.nextWorkers[id]
	if next == nil {
		return nil
	}
	s := next.currentStatus()
	s.Serves = m.heirLocked(id) == next
	return &s
}

// inherit replaces the worker's VM by its heir.
func (w *worker) inherit(ctx context.Context, heir *worker, want vmspec.VM) error {
	if w.drainTime = drainWithHeir; want.Copied || w.hasDiskNamed(want.Incarnation) {
		w.drainTime = drainAlone
	}
	if err := w.stopAndBorrow(ctx, want); err != nil || w.m.heirOf(w.id) != heir {
		return err
	}
	if w.loan.rule != nil && !want.Copied { // the heir cannot begin a log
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
	rule := w.loan.rule
	if err == nil {
		w.unsure = true
		durable.CrashPoint("inherited")
		err = errors.Join(durable.SyncFolder(filepath.Dir(w.dir)), w.inspectRunDir(ctx))
		w.resetBackoff()
		if err == nil && rule != nil {
			err = w.beginLog(ctx, *rule)
		}
	} else if errors.Is(err, fs.ErrNotExist) { // it never got a directory
		err = nil
	}
	m, last := w.m, heir.currentStatus()
	if w.currentVM() != nil {
		w.setWritten(last.Written)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.nextWorkers, w.id)
	if _, stayed := os.Lstat(heir.dir); stayed == nil {
		m.nextWorkers[w.id] = newNextWorker(m, w.id)
		wakeup.Send(m.wake)
	} else if w.currentVM() != nil {
		w.updateStatus(func(st *vmspec.Status) {
			last.Launches += st.Launches
			*st = last
		})
	}
	if err != nil {
		return fmt.Errorf("switch to the next VM: %w", err)
	}
	return nil
}

// beginLog gives the VM that was the heir its log. If that fails, the VM stops, and then starts with one.
func (w *worker) beginLog(ctx context.Context, rule copyrules.Rule) error {
	inst := w.currentVM()
	if inst == nil {
		return nil
	}
	w.loan.rule = &rule
	err := inst.call(ctx, shimwire.Request{Op: shimwire.OpBeginLog, Rule: &rule})
	if err == nil {
		err = w.updateDefinition(func(s *vmspec.Spec) { s.Rule = &rule })
	}
	if err != nil {
		w.m.log.Warn("the VM restarts, because it cannot begin the log of its disk", "instance", w.id, "err", err)
		return w.stopVM(ctx)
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
	return vm.IsFallback && (vm.Incarnation != incarnation || m.workers[id].hasDiskNamed(incarnation))
}
