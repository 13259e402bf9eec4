package shim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/logged"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/sleep"
	"github.com/formthefog/formation/internal/wakeup"
)

// sinceBitmap names QEMU's bitmap of the blocks that changed since the last copy.
const sinceBitmap = "since"

const createJobPrefix = "make-"

// diskCopy is the copy of one of a guest's disks into an empty file, as qcow2.
type diskCopy struct {
	disk  string // its serial
	size  int64
	to    *os.File
	since string // if QEMU's last copy of the disk had this mark, the new one contains only the changes
	speed int64  // see paceCopy

	whole bool // a result: the copy contains the whole disk

	job  string
	done chan error
}

// copyDisks makes QEMU copy disks as they are at one moment. The guest keeps running; its later
// writes are not in the copies. next is their mark.
func (m *qemuProcess) copyDisks(ctx context.Context, copies []*diskCopy, next string) (err error) {
	defer m.disks.Unblock()()
	m.forgetMarksAfterRepairs()
	var actions []map[string]any
	for _, c := range copies {
		var undo []func() error
		defer func() {
			for _, step := range slices.Backward(undo) {
				err = errors.Join(err, step())
			}
		}()
		if err := m.addCopyTarget(c, &undo); err != nil {
			return err
		}
		actions = append(actions, m.copyActions(c)...)
	}
	// One transaction starts all copies, so no write of the guest falls between them.
	if err := m.copyCommand("transaction", map[string]any{"actions": actions}, nil); err != nil {
		return err
	}
	for _, c := range copies {
		m.setBitmapMark(c.disk, "") // until the copy ends, the starting point of the bitmap is unknown
		defer m.paceCopy(ctx, c.job, c.to, c.speed)()
	}
	for _, c := range copies {
		err = errors.Join(err, m.awaitCopy(ctx, c, next))
	}
	return errors.Join(ctx.Err(), err)
}

// copyCommand is not cancelled with the copy, because each step needs its clean-up.
func (m *qemuProcess) copyCommand(name string, arguments map[string]any, file *os.File) error {
	ctx, cancel := context.WithTimeout(context.Background(), qmpTimeout)
	defer cancel()
	return m.qmp.ExecuteWith(ctx, name, arguments, file)
}

// addCopyTarget has QEMU create and open the image of c. It appends to undo what reverses each step.
func (m *qemuProcess) addCopyTarget(c *diskCopy, undo *[]func() error) error {
	m.mu.Lock()
	m.copies++
	name := fmt.Sprintf("copy-%d", m.copies)
	const firstSet = 1000 // lower fd sets belong to the disks
	set := firstSet + m.copies
	made := make(chan error, 1)
	c.job, c.done = name, make(chan error, 1)
	m.jobs[createJobPrefix+name], m.jobs[name] = made, c.done
	m.mu.Unlock()
	*undo = append(*undo, func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.jobs, createJobPrefix+name)
		delete(m.jobs, name)
		return nil
	})
	later := func(command string, arguments map[string]any) {
		*undo = append(*undo, func() error { return m.copyCommand(command, arguments, nil) })
	}
	if err := m.copyCommand("add-fd", map[string]any{"fdset-id": set}, c.to); err != nil {
		return err
	}
	later("remove-fd", map[string]any{"fdset-id": set})
	file := name + "-file"
	if err := m.copyCommand("blockdev-add", map[string]any{"driver": "file", "node-name": file, "filename": fmt.Sprintf("/dev/fdset/%d", set)}, nil); err != nil {
		return err
	}
	later("blockdev-del", map[string]any{"node-name": file})
	image := map[string]any{"driver": "qcow2", "file": file, "size": c.size, "cluster-size": blocks.Size, "version": "v3"}
	if err := m.copyCommand("blockdev-create", map[string]any{"job-id": createJobPrefix + name, "options": image}, nil); err != nil {
		return err
	}
	if !wakeup.WaitAtMost(qmpTimeout, made) {
		return errors.New("QEMU did not create the image in time")
	}
	if err := m.copyCommand("job-dismiss", map[string]any{"id": createJobPrefix + name}, nil); err != nil {
		return err
	}
	// If the image could not be created, opening it fails here.
	if err := m.copyCommand("blockdev-add", map[string]any{"driver": "qcow2", "node-name": name, "file": file}, nil); err != nil {
		return err
	}
	later("blockdev-del", map[string]any{"node-name": name})
	return nil
}

// copyActions sets c.whole, and returns the actions that start the copy and the disk's bitmap.
func (m *qemuProcess) copyActions(c *diskCopy) []map[string]any {
	m.mu.Lock()
	mark := m.marks.Since[c.disk]
	m.mu.Unlock()
	copying := map[string]any{"job-id": c.job, "device": c.disk, "target": c.job, "sync": "full"}
	actions := []map[string]any{{"type": "blockdev-backup", "data": copying}}
	if c.whole = mark == "" || mark != c.since; c.whole {
		return append(actions, m.restartBitmapAction(c.disk))
	}
	copying["sync"], copying["bitmap"], copying["bitmap-mode"] = "bitmap", sinceBitmap, "on-success"
	return actions
}

// restartBitmapAction returns the action that leaves a disk with an empty bitmap.
func (m *qemuProcess) restartBitmapAction(disk string) map[string]any {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, hasBitmap := m.marks.Since[disk]; hasBitmap {
		return map[string]any{"type": "block-dirty-bitmap-clear", "data": map[string]any{"node": disk, "name": sinceBitmap}}
	}
	return map[string]any{"type": "block-dirty-bitmap-add", "data": map[string]any{"node": disk, "name": sinceBitmap, "granularity": blocks.Size}}
}

// trackChangesFromNow gives a disk's bitmap a new starting point, without a copy.
func (m *qemuProcess) trackChangesFromNow(disk, mark string) error {
	defer m.disks.Unblock()() // the transaction waits for the writes under way
	m.forgetMarksAfterRepairs()
	if err := m.copyCommand("transaction", map[string]any{"actions": []any{m.restartBitmapAction(disk)}}, nil); err != nil {
		return err
	}
	m.setBitmapMark(disk, mark)
	return nil
}

func (m *qemuProcess) forgetMarksAfterRepairs() {
	repairs := m.disks.Repairs()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.marks.ForgetAfterRepairs(repairs)
}

func (m *qemuProcess) setBitmapMark(disk, mark string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.marks.Set(disk, mark)
}

// awaitCopy waits for the end of a copy, and cancels the copy if ctx ends first.
func (m *qemuProcess) awaitCopy(ctx context.Context, c *diskCopy, next string) (err error) {
	select {
	case err = <-c.done:
	case <-ctx.Done():
		refused := m.copyCommand("block-job-cancel", map[string]any{"device": c.job, "force": true}, nil)
		if refused != nil && len(c.done) == 0 {
			return refused
		}
		select {
		case err = <-c.done: // it may have finished before the cancellation
		case <-time.After(qmpTimeout):
			return errors.New("QEMU did not cancel the copy in time")
		}
	}
	switch {
	case err == nil:
		m.setBitmapMark(c.disk, next)
	case !c.whole:
		m.setBitmapMark(c.disk, c.since) // a failed copy leaves the bitmap unchanged
	}
	return err
}

const (
	// maxPacing ends the limit, because a release or a requested checkpoint waits for a running copy.
	maxPacing    = time.Minute
	paceInterval = 50 * time.Millisecond
)

// paceCopy pauses a copy job whenever its file has grown faster than speed; 0 means no limit. QEMU's
// own limit does not fit: it also counts holes, so an empty volume would take as long as a full one.
// The caller must call stop.
func (m *qemuProcess) paceCopy(ctx context.Context, job string, to *os.File, speed int64) (stop func()) {
	if speed <= 0 {
		return func() {}
	}
	ctx, cancel := context.WithTimeout(ctx, maxPacing)
	fd, start, paused := int(to.Fd()), time.Now(), false
	setPaused := func(pause bool) {
		command := map[bool]string{true: "job-pause", false: "job-resume"}[pause]
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), qmpTimeout)
		defer cancel()
		// QEMU refuses only if the job has ended, and copyDisk reports how.
		_ = m.qmp.ExecuteWith(ctx, command, map[string]any{"id": job}, nil)
		paused = pause
	}
	var pacing sync.WaitGroup
	pacing.Go(func() {
		for range wakeup.Every(ctx, paceInterval) {
			var st unix.Stat_t
			if ahead := unix.Fstat(fd, &st) == nil && float64(st.Blocks*512) > float64(speed)*time.Since(start).Seconds(); ahead != paused {
				setPaused(ahead)
			}
		}
		if paused {
			setPaused(false)
		}
	})
	return func() { cancel(); pacing.Wait() }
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
	wakeup.TryPut(done, err)
}

// tracksChangesSince reports whether the bitmap of a disk starts at the copy with that mark.
func (m *qemuProcess) tracksChangesSince(disk, mark string) bool {
	repairs := m.disks.Repairs()
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.marks.Tracks(disk, mark, repairs)
}

// onJobStatusChange signals the end of a job that creates an image. It needs mu.
func (m *qemuProcess) onJobStatusChange(data map[string]any) {
	id, _ := data["id"].(string)
	if made := m.jobs[id]; made != nil && data["status"] == "concluded" && strings.HasPrefix(id, createJobPrefix) {
		wakeup.TryPut(made, nil)
	}
}

// copyVolumes asks the guest to flush and trim its disks, then copies those that r names to new files.
func (s *shim) copyVolumes(ctx context.Context, r shimwire.Request) (shimwire.Reply, error) {
	if s.skipCopy(r) {
		return shimwire.Reply{Unchanged: true}, nil
	}
	leave, err := s.gate.Enter(ctx, sleep.Copy, "")
	if err != nil {
		return shimwire.Reply{}, err
	}
	defer leave()
	s.mu.Lock()
	m := s.qemu
	s.mu.Unlock()
	if m == nil {
		return shimwire.Reply{}, shimwire.ErrNotRunning
	}
	if !wakeup.Wait(ctx, m.monitorReady) { // QEMU does not own its disks until it has loaded its template
		return shimwire.Reply{}, ctx.Err()
	}
	if _, isAsleep := s.gate.State(); isAsleep { // it has flushed its disks
		return s.writeCopy(ctx, m, r)
	}
	if err := m.checkNotFrozen(); err != nil {
		return shimwire.Reply{}, err
	}
	if reason := m.pauseReason(); reason != "" || s.isStalled() {
		reason = cmp.Or(reason, shimwire.StalledReason)
		s.log.Warn("cannot flush the volumes; the copy lacks unwritten data", "err", reason)
	} else if r.Mark != "" && (r.Since == r.Mark || r.DiskSince == r.Mark) { // the guest has flushed before the draft
		return s.writeCopy(ctx, m, r)
	} else if err := s.syncVolumes(ctx); err != nil {
		s.log.Warn("cannot flush the volumes; the copy lacks unwritten data", "err", err)
	}
	if r.OffersDraft {
		if reply, err := m.prepareDraft(r); reply.WantsDraft || err != nil {
			return reply, err
		}
	}
	return s.writeCopy(ctx, m, r)
}

// prepareDraft begins to track the disks of which a copy would be whole.
func (m *qemuProcess) prepareDraft(r shimwire.Request) (reply shimwire.Reply, err error) {
	reply.Whole = r.Name != "" && !m.tracksChangesSince(guestwire.VolumesSerial, r.Since)
	reply.DiskWhole = r.DiskName != "" && !m.tracksChangesSince(guestwire.DiskSerial, r.DiskSince)
	if reply.Whole {
		err = m.trackChangesFromNow(guestwire.VolumesSerial, r.Mark)
	}
	if reply.DiskWhole && err == nil {
		err = m.trackChangesFromNow(guestwire.DiskSerial, r.Mark)
	}
	reply.WantsDraft = reply.Whole || reply.DiskWhole
	return reply, err
}

// writeCopy is copyVolumes without the flush.
func (s *shim) writeCopy(ctx context.Context, m *qemuProcess, r shimwire.Request) (reply shimwire.Reply, err error) {
	if s.spec.VM.VolumeBytes == 0 && (r.Name != "" || r.DiskName == "") {
		return reply, errors.New("the VM has no volumes")
	}
	volumes, disk := &diskCopy{disk: guestwire.VolumesSerial, since: r.Since}, &diskCopy{disk: guestwire.DiskSerial, since: r.DiskSince}
	ask := keeperwire.Request{Op: keeperwire.AskCreateCopies, Bytes: r.Room, Copies: [2]keeperwire.CopyFile{
		logged.Root:    {Name: r.DiskName, Whole: !m.tracksChangesSince(disk.disk, disk.since)},
		logged.Volumes: {Name: r.Name, Whole: !m.tracksChangesSince(volumes.disk, volumes.since)},
	}}
	created, files, err := s.keeper(ask)
	if err != nil {
		return reply, err
	}
	var copies []*diskCopy
	for number, c := range []*diskCopy{logged.Root: disk, logged.Volumes: volumes} {
		if ask.Copies[number].Name != "" {
			c.to, c.size, c.speed = files[len(copies)], created.Sizes[number], r.Speed
			copies = append(copies, c)
		}
	}
	err = m.copyDisks(ctx, copies, r.Mark)
	for _, f := range files {
		err = errors.Join(err, f.Close())
	}
	ask.Op = keeperwire.AskRemoveCopies
	if err != nil {
		err = errors.Join(err, s.keeper.Tell(ask))
	}
	return shimwire.Reply{Whole: volumes.whole, DiskWhole: disk.whole}, err
}

func (s *shim) syncVolumes(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	return s.runInGuest(ctx, guestwire.SyncVolumesCommand())
}

// runInGuest runs a command without output, and returns an error unless it exits with 0.
func (s *shim) runInGuest(ctx context.Context, argv []string) error {
	conn, err := s.openExec(&guestwire.ExecRequest{Argv: argv})
	if err != nil {
		return err
	}
	code, err := guestwire.RunExec(ctx, conn, guestwire.ExecIO{Stdout: io.Discard, Stderr: io.Discard})
	if err == nil && code != 0 {
		err = fmt.Errorf("exit code %d", code)
	}
	return err
}
