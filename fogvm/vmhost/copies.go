package vmhost

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/wakeup"
)

// Copies is the node's service that keeps copies of disks on other nodes. The disks of such a VM
// belong to the service, except between Borrow and Return.
type Copies interface {
	// Borrow hands a VM's disks to the Manager, with the rule that the VM's writes must obey. No rule
	// and no error means that the disks are not copied. An error with the code codes.AwaitsCopy means
	// that this node may not use them yet; the service calls Manager.WakeVM when that changes.
	// Borrow is idempotent.
	Borrow(ctx context.Context, id string) (*copyrules.Rule, error)
	// Return says that no VM runs on the disks, and that the Manager leaves them alone. It is idempotent.
	Return(id string)
	// Has reports whether this node keeps a copy of the disks, or votes on them.
	Has(id string) bool
}

// SetCopies sets Config.Copies, for a service that needs the Manager first. Call it before Run.
func (m *Manager) SetCopies(c Copies) { m.cfg.Copies = c }

func (m *Manager) isMember(id string) bool { return m.cfg.Copies != nil && m.cfg.Copies.Has(id) }

// The following methods are for that service.

// withIdleDisks runs use unless a VM or its worker has the disks. If moves is true, use may change the
// run directory.
func (m *Manager) withIdleDisks(id string, moves bool, use func() error) error {
	if !disks.IDPattern.MatchString(id) || strings.HasSuffix(id, disks.NextSuffix) {
		return fmt.Errorf("%.200q is not the ID of a VM", id)
	}
	m.copyMu.Lock()
	defer m.copyMu.Unlock()
	if w, err := m.findWorker(id); err == nil {
		w.mu.Lock()
		busy := w.inst != nil || w.mayRun || w.usesDisks
		w.mu.Unlock()
		if busy {
			return fmt.Errorf("the VM %s is using its disks", id)
		}
		if moves {
			if err := w.dropFrozenVM(); err != nil {
				return err
			}
		}
	}
	err := use()
	if w, gone := m.findWorker(id); gone == nil && moves {
		w.mu.Lock()
		w.disksMoved = true
		w.mu.Unlock()
		wakeup.Send(w.wake)
	}
	return err
}

// CopyFiles returns the files of a VM's copy. It fails while the VM runs or its disks are borrowed.
// toFollow says that another node's writes will change the disks, which become a standby's: no VM
// starts on them until Copies.Borrow gives a rule.
func (m *Manager) CopyFiles(id, owner string, toFollow bool) (files disklog.Files, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), copyFilesTimeout)
	defer cancel()
	isMember := m.isMember(id)
	err = m.withIdleDisks(id, toFollow && !m.disks.IsStandby(id), func() (err error) {
		if toFollow {
			m.keepLogsIfAny(id)
			err = m.disks.BecomeStandby(ctx, id, owner)
		} else if !isMember && m.disks.IsStandby(id) { // it must not become the first copy of a new record
			err = disks.ErrStandby
		}
		if err == nil {
			files, err = m.disks.CopyFiles(ctx, id, owner)
		}
		return err
	})
	return files, err
}

// copyFilesTimeout limits the wait for a checkpoint, when a crash has left a restore unfinished.
const copyFilesTimeout = time.Minute

func (m *Manager) keepLogsIfAny(id string) {
	if run := filepath.Join(m.cfg.Dir, id); durable.CanStat(filepath.Join(run, rundir.SpecFile)) {
		m.keepLogs(id, run)
	}
}

// RemoveCopy ends the copying of a VM's disks, whose copy must be closed. With keep they become an
// ordinary VM's again. Otherwise it deletes them, with their checkpoints.
func (m *Manager) RemoveCopy(id string, keep bool) error {
	ctx, cancel := context.WithTimeout(context.Background(), copyFilesTimeout)
	defer cancel()
	return m.withIdleDisks(id, true, func() error {
		if keep {
			return m.disks.EndCopy(id, true)
		}
		m.keepLogsIfAny(id)
		return m.disks.DeleteCopy(ctx, id)
	})
}

// RetireCopy is RemoveCopy with keep for a replica that goes on with another node's copy, so that these
// disks are not its latest.
func (m *Manager) RetireCopy(id string) error {
	return m.withIdleDisks(id, true, func() error { return m.disks.RetireCopy(id) })
}

// tidyCopies removes what the service has left of the copies of deleted instances. Their volumes
// expire like any others. Any other copy that the service has left stays, among the UnusedVolumes.
func (m *Manager) tidyCopies(ctx context.Context) {
	tick := time.NewTicker(time.Minute)
	defer tick.Stop()
	for wakeup.WaitEither(ctx, tick.C, m.copiesEnded) {
		copies, err := m.disks.ListCopies()
		for id, isDeleted := range copies {
			switch {
			case m.isMember(id) || m.hasWorker(id):
			case isDeleted:
				err = errors.Join(err, m.RemoveCopy(id, true))
			default:
				err = errors.Join(err, m.withIdleDisks(id, false, func() error { return m.disks.MarkVolumesLeft(id) }))
			}
		}
		if err != nil {
			m.log.Warn("cannot clean up copies that have ended", "err", err)
		}
	}
}

// RunningLog returns the log of a running VM, or nil if no VM with a log runs. An error means unknown.
func (m *Manager) RunningLog(_ context.Context, id string) (disklog.Control, error) {
	w, err := m.findWorker(id)
	if err != nil {
		return nil, nil // each run directory has a worker
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.inst != nil && w.hasLog:
		return remoteLog(w.inst), nil
	case w.inst == nil && w.mayRun:
		return nil, fmt.Errorf("it is not known yet whether the VM %s runs", id)
	}
	return nil, nil
}

func remoteLog(inst runningVM) logged.Remote {
	return func(ctx context.Context) (net.Conn, error) {
		return inst.open(ctx, shimwire.Request{Op: shimwire.OpLog})
	}
}

// KillVM ends a VM without asking its guest, also one that is just starting or stopping. It returns
// when the VM's log is closed.
func (m *Manager) KillVM(ctx context.Context, id string) error {
	for {
		w, err := m.findWorker(id)
		if err != nil {
			return nil
		}
		w.mu.Lock()
		inst, mayStart := w.inst, w.mayRun || w.usesDisks
		w.deposed = inst != nil
		w.mu.Unlock()
		switch {
		case inst != nil:
			return inst.stop(ctx, true)
		case !mayStart:
			return nil
		case !wakeup.Sleep(ctx, 20*time.Millisecond):
			return ctx.Err()
		}
	}
}

// WakeVM makes a VM's worker call Copies.Borrow again, if it has work for the disks.
func (m *Manager) WakeVM(id string) {
	m.wakeWorker(id)
	wakeup.Send(m.copiesEnded)
}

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

// CheckpointsTouched returns a channel that closes when this Manager may have changed the CheckpointsStamp of a VM.
func (m *Manager) CheckpointsTouched(id string) <-chan struct{} { return m.disks.NextWork(id) }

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
