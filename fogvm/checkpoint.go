package fogvm

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/internal/blocks"
)

// A checkpoint is the content of a VM's volumes at one moment. Each is a folder that gets its name
// only when it is complete. checkpoint_files.go describes the files in it.

const (
	checkpointsDir = "checkpoints" // in the folder of a VM's volumes
	checkpointFile = "checkpoint.json"
	// MaxCheckpoints limits the requested checkpoints of one VM. Checkpoints of replaced volumes,
	// whose names start with beforePrefix, do not count.
	MaxCheckpoints = 16
	beforePrefix   = "before-"
)

// Names of work in progress.
const (
	newCheckpoint = ".new"             // in checkpointsDir
	copiedDisk    = ".copy"            // beside the disk: QEMU's copy of it
	nextDisk      = diskFile + ".next" // beside the disk: its replacement
)

var checkpointName = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,39}$`)

// Checkpoint describes the saved content of a VM's volumes.
type Checkpoint struct {
	VM   string    `json:"vm"` // its ID
	Name string    `json:"name"`
	Made time.Time `json:"made"`
	Why  string    `json:"why,omitempty"`
	// Auto is AutoPeriodic or AutoRelease for an automatic checkpoint, and empty for a requested one.
	Auto string `json:"auto,omitempty"`
	// Pack is the VM.Pack that ran at the time; empty: unknown.
	Pack string `json:"pack,omitempty"`

	Bytes uint64 `json:"-"` // the size of the disk
	Used  uint64 `json:"-"` // bytes allocated on the host
}

var (
	// ErrNoCheckpoint means that no checkpoint has the given name.
	ErrNoCheckpoint = errors.New("no such checkpoint")
	// ErrCheckpointName means that the name is invalid or already in use.
	ErrCheckpointName = errors.New("choose another name for the checkpoint")
)

func (m *Manager) volumesOf(id string) string { return volumeDir(filepath.Join(m.cfg.Dir, id)) }

// TakeCheckpoint saves the current content of a VM's volumes. The guest keeps running.
func (m *Manager) TakeCheckpoint(ctx context.Context, id, name, why string) error {
	if !checkpointName.MatchString(name) {
		return fmt.Errorf("%w: %q must be 1 to 40 of a-z, 0-9, . and -, starting with a letter or digit", ErrCheckpointName, name)
	}
	if err := m.lockCopying(ctx); err != nil {
		return err
	}
	defer m.copying.Unlock()
	_, err := m.takeCheckpoint(ctx, Checkpoint{VM: id, Name: name, Why: why}, opCopy)
	return err
}

// lockCopying locks m.copying or gives up when ctx ends. Another VM's copy may hold it for minutes.
func (m *Manager) lockCopying(ctx context.Context) error {
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for !m.copying.TryLock() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("other volumes are being copied: %w", ctx.Err())
		case <-tick.C:
		}
	}
	return nil
}

// takeCheckpoint needs m.copying. With opStop instead of opCopy it also stops the VM and saves the
// final content; only the VM's worker may do that. It skips an automatic checkpoint if nothing has
// changed since the newest one.
func (m *Manager) takeCheckpoint(ctx context.Context, c Checkpoint, op string) (made bool, err error) {
	w, err := m.findWorker(c.VM)
	if err != nil {
		return false, err
	}
	dir := m.volumesOf(c.VM)
	if err := m.compactCheckpoints(dir); err != nil {
		return false, err
	}
	have, err := openCheckpoints(dir)
	if err != nil {
		return false, err
	}
	asked := 0
	for _, old := range have {
		if old.Name == c.Name {
			return false, fmt.Errorf("%w: %s already exists", ErrCheckpointName, c.Name)
		}
		if old.Auto == "" && !strings.HasPrefix(old.Name, beforePrefix) {
			asked++
		}
	}
	if c.Auto == "" && asked >= MaxCheckpoints {
		return false, fmt.Errorf("the limit of %d checkpoints is reached: delete one", asked)
	}
	info, err := os.Stat(filepath.Join(dir, diskFile))
	if err != nil {
		return false, fmt.Errorf("the VM has no volumes on this node: %w", err)
	}
	free, err := m.free()
	if err != nil {
		return false, err
	}
	part, image := filepath.Join(dir, checkpointsDir, newCheckpoint), filepath.Join(dir, copiedDisk)
	if err := errors.Join(os.RemoveAll(part), os.RemoveAll(image), os.MkdirAll(part, 0o700)); err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(part)) }() // a complete one has been renamed
	next := checkpointNote{Checkpoint: c, Seq: 1, Mark: rand.Text()}
	next.Made, next.Pack = m.now().UTC(), w.currentStatus().Pack
	ask := shimRequest{Op: op, Name: copiedDisk, Mark: next.Mark, Room: free - free/asideReserve}
	if i := slices.IndexFunc(have, savedCheckpoint.isChained); i >= 0 {
		next.Seq, ask.Since = have[i].Seq+1, have[i].Mark
	}
	reply := shimReply{Whole: true}
	if inst, before := w.currentVM(), w.currentStatus().Launches; inst == nil {
		err = changesFromDisk(ctx, filepath.Join(part, changesFile), filepath.Join(dir, diskFile), have, ask.Room)
		if w.currentStatus().Launches != before {
			err = errors.Join(err, errors.New("the VM started during the copy: try again"))
		}
	} else if reply, err = w.copyVolumes(ctx, inst, ask); err == nil {
		err = changesFromCopy(ctx, filepath.Join(part, changesFile), image, info.Size(), reply, have)
	}
	if err != nil {
		return false, fmt.Errorf("copy the volumes: %w", errors.Join(err, os.RemoveAll(image)))
	}
	crashPoint("volumes copied")
	if c.Auto != "" && next.Seq > 1 {
		_, changed, err := blocks.Stat(filepath.Join(part, changesFile))
		if err != nil {
			return false, err
		}
		if !changed { // the newest checkpoint is current, and becomes the base of the next copy
			newest := have[0].checkpointNote
			newest.Mark = next.Mark
			return false, saveJSONFile(filepath.Join(have[0].dir, checkpointFile), newest)
		}
	}
	err = saveJSONFile(filepath.Join(part, checkpointFile), next)
	if err == nil {
		err = os.Rename(part, filepath.Join(dir, checkpointsDir, c.Name))
	}
	crashPoint("checkpoint named")
	if err == nil {
		err = syncFolder(filepath.Join(dir, checkpointsDir))
	}
	if err == nil {
		m.log.Info("checkpoint", "instance", c.VM, "checkpoint", c.Name, "why", c.Why, "whole", reply.Whole)
	}
	return err == nil, err
}

// changesFromCopy writes a changes file from a copy of the disk, and deletes the copy.
func changesFromCopy(ctx context.Context, path, image string, size int64, copied shimReply, have []savedCheckpoint) error {
	from, err := os.OpenFile(image, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	var below blocks.Stack
	if copied.Whole {
		below, err = blocks.OpenStack(filesBelow(have, nil))
	}
	switch {
	case err != nil:
	case copied.Raw:
		err = blocks.CreateFromDisk(ctx, path, from, below)
	default:
		err = blocks.CreateFromImage(ctx, path, from, size, copied.Whole, below)
	}
	return errors.Join(err, below.Close(), from.Close(), os.Remove(image))
}

// changesFromDisk writes a changes file from a disk that is not in use.
func changesFromDisk(ctx context.Context, path, disk string, have []savedCheckpoint, room uint64) error {
	if !slices.ContainsFunc(have, savedCheckpoint.isChained) { // the first checkpoint contains the whole disk
		if err := checkCopyFits(disk, room); err != nil {
			return err
		}
	}
	from, err := os.Open(disk)
	if err != nil {
		return err
	}
	below, err := blocks.OpenStack(filesBelow(have, nil))
	if err == nil {
		err = blocks.CreateFromDisk(ctx, path, from, below)
	}
	return errors.Join(err, below.Close(), from.Close())
}

// copyVolumes asks the VM's shim for a copy. If ask is opStop, it also stops the VM.
func (w *worker) copyVolumes(ctx context.Context, inst runningVM, ask shimRequest) (shimReply, error) {
	if ask.Op != opStop {
		return copyVolumes(ctx, inst, ask)
	}
	w.updateStatus(func(st *Status) { st.Phase, st.Ready = Stopping, false })
	reply, err := copyVolumes(ctx, inst, ask)
	return reply, errors.Join(err, w.stopVM(ctx))
}

// copyVolumes asks a shim for a copy and waits until the copy is complete. cmd/form matches on the
// phrase "it ended meanwhile", also in other versions.
func copyVolumes(ctx context.Context, inst runningVM, ask shimRequest) (done shimReply, err error) {
	conn, err := inst.open(ctx, ask)
	if err != nil {
		return done, err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	c, ok := conn.(*lineConn)
	if !ok {
		c = newLineConn(conn)
	}
	if err := c.readLine(&done); err != nil {
		return done, errors.Join(ctx.Err(), fmt.Errorf("it ended meanwhile: %w", err))
	}
	if done.Error != "" {
		return done, errors.New(done.Error)
	}
	return done, nil
}

// Checkpoints lists a VM's checkpoints, oldest first.
func (m *Manager) Checkpoints(id string) ([]Checkpoint, error) {
	have, err := openCheckpoints(m.volumesOf(id))
	if err != nil {
		return nil, err
	}
	var out []Checkpoint
	for _, c := range have {
		if !c.Dropped {
			c.VM = id
			out = append(out, c.Checkpoint)
		}
	}
	slices.SortStableFunc(out, func(a, b Checkpoint) int { return a.Made.Compare(b.Made) })
	return out, nil
}

// DropCheckpoint deletes a checkpoint. Later checkpoints keep the blocks that they need from it.
func (m *Manager) DropCheckpoint(id, name string) error {
	m.copying.Lock()
	defer m.copying.Unlock()
	dir := m.volumesOf(id)
	if note, err := readVolumesNote(dir); err == nil && name != "" && note.ReturnTo == name {
		return fmt.Errorf("checkpoint %s is needed for a restore at the next start", name)
	}
	return m.dropCheckpoint(dir, name)
}

func allocatedBytes(path string) (uint64, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return 0, &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	return uint64(st.Blocks) * 512, nil
}
