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

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/internal/blocks"
)

// sinceBitmap is QEMU's note of what the guest has changed since the last copy.
const sinceBitmap = "since"

// makeJob begins the names of jobs that make an image.
const makeJob = "make-"

// copyDisk has QEMU write what a disk of the guest has now into an empty file, as an image
// of its format qcow2. The guest runs on, and what it writes meanwhile is not in the copy.
//
// The copy has only what changed since another one if QEMU knows that: if it made that one
// last, and gave it the mark since. Otherwise whole is true. next is this copy's mark.
func (m *machine) copyDisk(ctx context.Context, disk string, size int64, to *os.File, since, next string) (_ bool, err error) {
	m.mu.Lock()
	m.copies++
	name := fmt.Sprintf("copy-%d", m.copies)
	const firstSet = 1000 // those below are of the disks
	set := firstSet + m.copies
	noted, whole := m.noted, m.copied == "" || m.copied != since
	made, done := make(chan error, 1), make(chan error, 1)
	m.jobs[makeJob+name], m.jobs[name] = made, done
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		delete(m.jobs, makeJob+name)
		delete(m.jobs, name)
		m.mu.Unlock()
	}()
	command := func(name string, arguments map[string]any, file *os.File) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), monitorTime)
		defer cancel()
		return m.qmp.with(ctx, name, arguments, file)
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
	case <-time.After(monitorTime):
		return false, errors.New("QEMU makes no image")
	}
	if err := command("job-dismiss", map[string]any{"id": "make-" + name}, nil); err != nil {
		return false, err
	}
	// An image that could not be made cannot be opened.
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
		m.copied, m.noted = copied, true
	}
	// Until the copy has ended, nobody knows what the bitmap counts from.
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
		case err = <-done: // it may have been quicker
		case <-time.After(monitorTime):
			return false, errors.Join(ctx.Err(), errors.New("QEMU does not end a copy"))
		}
	}
	switch {
	case err == nil:
		remember(next)
	case !whole:
		remember(since) // a copy that failed leaves the bitmap as it was
	}
	return whole, errors.Join(ctx.Err(), err)
}

// monitorTime is how long QEMU may take to answer a command that does not wait for a disk.
const monitorTime = 30 * time.Second

// jobEnded takes QEMU's word for the end of a job. Under mu.
func (m *machine) jobEnded(event string, data map[string]any) {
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

// knows says whether QEMU's bitmap counts from the copy with that mark.
func (m *machine) knows(mark string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return mark != "" && m.copied == mark
}

// jobConcluded takes QEMU's word for the end of a job that only makes an image. Under mu.
func (m *machine) jobConcluded(data map[string]any) {
	id, _ := data["id"].(string)
	if made := m.jobs[id]; made != nil && data["status"] == "concluded" && strings.HasPrefix(id, makeJob) {
		select {
		case made <- nil:
		default:
		}
	}
}

// copyVolumes writes what the guest's volumes have now into a new file beside them, as
// copyDisk does.
func (s *shim) copyVolumes(ctx context.Context, r shimRequest) (whole bool, err error) {
	s.mu.Lock()
	m := s.machine
	s.mu.Unlock()
	if m == nil {
		return false, ErrNotRunning
	}
	select {
	case <-m.greeted: // while QEMU reads a template, its disks are not its own yet
	case <-ctx.Done():
		return false, ctx.Err()
	}
	if err := m.frozenHere(); err != nil {
		return false, err
	}
	if reason := m.pauseReason(); reason != "" {
		s.log.Warn("what programs did not write to the volumes yet is not in the copy", "error", reason)
	} else if err := s.syncVolumes(ctx); err != nil {
		s.log.Warn("what programs did not write to the volumes yet is not in the copy", "error", err)
	}
	return s.writeCopy(ctx, m, r)
}

// writeCopy is copyVolumes without the guest's part.
func (s *shim) writeCopy(ctx context.Context, m *machine, r shimRequest) (whole bool, err error) {
	if s.spec.VM.VolumeBytes == 0 {
		return false, errors.New("it has no volumes")
	}
	if filepath.Base(r.Name) != r.Name {
		return false, fmt.Errorf("%q is no name of a file", r.Name)
	}
	disk := filepath.Join(volumeDir(s.dir), diskFile)
	if !m.knows(r.Since) {
		if err := fits(disk, r.Room); err != nil {
			return false, err
		}
	}
	info, err := os.Stat(disk)
	if err != nil {
		return false, err
	}
	path := filepath.Join(volumeDir(s.dir), r.Name)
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

// fits says whether a copy of all that a disk has may be made.
func fits(disk string, room uint64) error {
	used, err := diskUse(disk)
	if err == nil && used > room {
		err = fmt.Errorf("a copy of all needs %d MiB, and the disk of its node has %d MiB to spare", used>>20, room>>20)
	}
	return err
}

// syncVolumes has the guest bring its volumes to their disk.
func (s *shim) syncVolumes(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, monitorTime)
	defer cancel()
	conn, err := s.exec(&guest.ExecRequest{Argv: guest.SyncVolumes()})
	if err != nil {
		return err
	}
	code, err := guest.RunExec(ctx, conn, guest.ExecIO{Stdout: io.Discard, Stderr: io.Discard})
	if err == nil && code != 0 {
		err = fmt.Errorf("exit code %d", code)
	}
	return err
}

// copyFile makes a copy of a file whose holes stay holes. It costs nothing where the file
// system can share blocks.
func copyFile(to, from string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	info, err := in.Stat()
	if err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if unix.IoctlFileClone(int(out.Fd()), int(in.Fd())) != nil {
		err = copyData(out, in, info.Size())
	}
	if err == nil {
		err = syncFile(out)
	}
	return errors.Join(err, out.Close())
}

func copyData(out, in *os.File, size int64) error {
	if err := out.Truncate(size); err != nil {
		return err
	}
	for at := int64(0); at < size; {
		begin, err := unix.Seek(int(in.Fd()), at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return nil // the rest is a hole
		}
		if err != nil {
			return fmt.Errorf("find data: %w", err)
		}
		if at, err = unix.Seek(int(in.Fd()), begin, unix.SEEK_HOLE); err != nil {
			return fmt.Errorf("find holes: %w", err)
		}
		if _, err := in.Seek(begin, io.SeekStart); err != nil {
			return err
		}
		if _, err := out.Seek(begin, io.SeekStart); err != nil {
			return err
		}
		if _, err := io.CopyN(out, in, at-begin); err != nil {
			return err
		}
	}
	return nil
}
