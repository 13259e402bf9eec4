package fogvm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/internal/blocks"
	"github.com/formthefog/formation/fogvm/internal/disks"
)

// sinceBitmap names QEMU's bitmap of the blocks that changed since the last copy.
const sinceBitmap = "since"

const createJobPrefix = "make-"

// copyDisk makes QEMU write a snapshot of a guest's disk into the empty file to, as qcow2. The
// guest keeps running; its later writes are not in the copy.
//
// If QEMU's last copy had the mark since, the new copy contains only the changes. Otherwise it
// contains the whole disk, and copyDisk returns true. next is the new copy's mark.
func (m *qemuProcess) copyDisk(ctx context.Context, disk string, size int64, to *os.File, since, next string) (_ bool, err error) {
	m.mu.Lock()
	m.copies++
	name := fmt.Sprintf("copy-%d", m.copies)
	const firstSet = 1000 // lower fd sets belong to the disks
	set := firstSet + m.copies
	noted, whole := m.hasBitmap, m.bitmapMark == "" || m.bitmapMark != since
	made, done := make(chan error, 1), make(chan error, 1)
	m.jobs[createJobPrefix+name], m.jobs[name] = made, done
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		delete(m.jobs, createJobPrefix+name)
		delete(m.jobs, name)
		m.mu.Unlock()
	}()
	command := func(name string, arguments map[string]any, file *os.File) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), qmpTimeout)
		defer cancel()
		return m.qmp.executeWith(ctx, name, arguments, file)
	}
	drop := func(node string) {
		err = errors.Join(err, command("blockdev-del", map[string]any{"node-name": node}, nil))
	}
	if err := command("add-fd", map[string]any{"fdset-id": set}, to); err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, command("remove-fd", map[string]any{"fdset-id": set}, nil)) }()
	file := name + "-file"
	if err := command("blockdev-add", map[string]any{"driver": "file", "node-name": file, "filename": fmt.Sprintf("/dev/fdset/%d", set)}, nil); err != nil {
		return false, err
	}
	defer drop(file)
	image := map[string]any{"driver": "qcow2", "file": file, "size": size, "cluster-size": blocks.Size, "version": "v3"}
	if err := command("blockdev-create", map[string]any{"job-id": "make-" + name, "options": image}, nil); err != nil {
		return false, err
	}
	select {
	case <-made:
	case <-time.After(qmpTimeout):
		return false, errors.New("QEMU did not create the image in time")
	}
	if err := command("job-dismiss", map[string]any{"id": "make-" + name}, nil); err != nil {
		return false, err
	}
	// If the image could not be created, opening it fails here.
	if err := command("blockdev-add", map[string]any{"driver": "qcow2", "node-name": name, "file": file}, nil); err != nil {
		return false, err
	}
	defer drop(name)
	copying := map[string]any{"job-id": name, "device": disk, "target": name, "sync": "full"}
	bitmap := map[string]any{"node": disk, "name": sinceBitmap}
	actions := []map[string]any{{"type": "blockdev-backup", "data": copying}}
	switch {
	case !whole:
		copying["sync"], copying["bitmap"], copying["bitmap-mode"] = "bitmap", sinceBitmap, "on-success"
	case noted:
		actions = append(actions, map[string]any{"type": "block-dirty-bitmap-clear", "data": bitmap})
	default:
		actions = append(actions, map[string]any{"type": "block-dirty-bitmap-add", "data": map[string]any{"node": disk, "name": sinceBitmap, "granularity": blocks.Size}})
	}
	remember := func(copied string) {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.bitmapMark, m.hasBitmap = copied, true
	}
	// Until the copy ends, the starting point of the bitmap is unknown.
	if err := command("transaction", map[string]any{"actions": actions}, nil); err != nil {
		return false, err
	}
	remember("")
	select {
	case err = <-done:
	case <-ctx.Done():
		if err := command("block-job-cancel", map[string]any{"device": name, "force": true}, nil); err != nil {
			return false, errors.Join(ctx.Err(), err)
		}
		select {
		case err = <-done: // it may have finished before the cancellation
		case <-time.After(qmpTimeout):
			return false, errors.Join(ctx.Err(), errors.New("QEMU did not cancel the copy in time"))
		}
	}
	switch {
	case err == nil:
		remember(next)
	case !whole:
		remember(since) // a failed copy leaves the bitmap unchanged
	}
	return whole, errors.Join(ctx.Err(), err)
}

// qmpTimeout limits QMP commands that do not wait for a disk.
const qmpTimeout = 30 * time.Second

// onCopyJobEnded needs mu.
func (m *qemuProcess) onCopyJobEnded(event string, data map[string]any) {
	name, _ := data["device"].(string)
	done := m.jobs[name]
	if done == nil {
		return
	}
	var err error
	if why, failed := data["error"].(string); failed {
		err = fmt.Errorf("copy the disk: %s", why)
	} else if event == "BLOCK_JOB_CANCELLED" {
		err = errors.New("copy the disk: it was cancelled")
	}
	select {
	case done <- err:
	default:
	}
}

// tracksChangesSince reports whether QEMU's bitmap starts at the copy with that mark.
func (m *qemuProcess) tracksChangesSince(mark string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return mark != "" && m.bitmapMark == mark
}

// onJobStatusChange signals the end of a job that creates an image. It needs mu.
func (m *qemuProcess) onJobStatusChange(data map[string]any) {
	id, _ := data["id"].(string)
	if made := m.jobs[id]; made != nil && data["status"] == "concluded" && strings.HasPrefix(id, createJobPrefix) {
		select {
		case made <- nil:
		default:
		}
	}
}

// copyVolumes asks the guest to flush its volumes, then copies them to a new file; see copyDisk.
func (s *shim) copyVolumes(ctx context.Context, r shimRequest) (whole bool, err error) {
	s.mu.Lock()
	m := s.qemu
	s.mu.Unlock()
	if m == nil {
		return false, ErrNotRunning
	}
	select {
	case <-m.monitorReady: // QEMU does not own its disks until it has loaded its template
	case <-ctx.Done():
		return false, ctx.Err()
	}
	if err := m.checkNotFrozen(); err != nil {
		return false, err
	}
	if reason := m.pauseReason(); reason != "" {
		s.log.Warn("cannot flush the volumes; the copy lacks unwritten data", "err", reason)
	} else if err := s.syncVolumes(ctx); err != nil {
		s.log.Warn("cannot flush the volumes; the copy lacks unwritten data", "err", err)
	}
	return s.writeCopy(ctx, m, r)
}

// writeCopy is copyVolumes without the flush.
func (s *shim) writeCopy(ctx context.Context, m *qemuProcess, r shimRequest) (whole bool, err error) {
	if s.spec.VM.VolumeBytes == 0 {
		return false, errors.New("the VM has no volumes")
	}
	if filepath.Base(r.Name) != r.Name {
		return false, fmt.Errorf("%q is not a file name", r.Name)
	}
	disk := filepath.Join(disks.VolumeDir(s.dir), diskFile)
	if !m.tracksChangesSince(r.Since) {
		if err := disks.CheckCopyFits(disk, r.Room); err != nil {
			return false, err
		}
	}
	info, err := os.Stat(disk)
	if err != nil {
		return false, err
	}
	path := filepath.Join(disks.VolumeDir(s.dir), r.Name)
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if err != nil {
		return false, err
	}
	whole, err = m.copyDisk(ctx, guest.VolumesSerial, info.Size(), f, r.Since, r.Mark)
	if err = errors.Join(err, f.Close()); err != nil {
		return false, errors.Join(err, os.Remove(path))
	}
	return whole, nil
}

func (s *shim) syncVolumes(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	return s.runInGuest(ctx, guest.SyncVolumesCommand())
}

// runInGuest runs a command without output, and returns an error unless it exits with 0.
func (s *shim) runInGuest(ctx context.Context, argv []string) error {
	conn, err := s.openExec(&guest.ExecRequest{Argv: argv})
	if err != nil {
		return err
	}
	code, err := guest.RunExec(ctx, conn, guest.ExecIO{Stdout: io.Discard, Stderr: io.Discard})
	if err == nil && code != 0 {
		err = fmt.Errorf("exit code %d", code)
	}
	return err
}
