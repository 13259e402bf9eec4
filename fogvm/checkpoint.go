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

// A checkpoint is what a VM's volumes had at one moment. Each is a folder that has its name
// once it is whole; see checkpoint_files.go for what is in it.

const (
	checkpointsDir = "checkpoints" // in the folder of a VM's volumes
	checkpointFile = "checkpoint.json"
	// MaxCheckpoints that were asked for are kept of one VM, beside those of what was
	// replaced, whose names begin with before.
	MaxCheckpoints = 16
	before         = "before-"
)

// Names of work in progress.
const (
	newCheckpoint = ".new"             // in checkpointsDir
	copiedDisk    = ".copy"            // beside the disk: what QEMU copies of it
	nextDisk      = diskFile + ".next" // beside the disk: what replaces it
)

var checkpointName = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,39}$`)

// Checkpoint is one of a VM's volumes.
type Checkpoint struct {
	VM   string    `json:"vm"` // its ID
	Name string    `json:"name"`
	Made time.Time `json:"made"`
	Why  string    `json:"why,omitempty"`
	// Auto is why this host made it by itself: AutoHour or AutoRelease. Empty: it was asked for.
	Auto string `json:"auto,omitempty"`
	// Pack is what ran then, as in VM.Pack; empty: not known.
	Pack string `json:"pack,omitempty"`

	Bytes uint64 `json:"-"` // the size of the disk
	Used  uint64 `json:"-"` // what it takes of the host's disk
}

var (
	// ErrNoCheckpoint: there is none of that name.
	ErrNoCheckpoint = errors.New("no such checkpoint")
	// ErrCheckpointName: no checkpoint can have that name, or one has it already.
	ErrCheckpointName = errors.New("choose another name for the checkpoint")
)

func (m *Manager) volumesOf(id string) string { return volumeDir(filepath.Join(m.cfg.Dir, id)) }

// TakeCheckpoint keeps what the volumes of a VM that runs have now. Its guest runs on.
func (m *Manager) TakeCheckpoint(ctx context.Context, id, name, why string) error {
	if !checkpointName.MatchString(name) {
		return fmt.Errorf("%w: %q is not 1 to 40 of a-z, 0-9, . and -, with a letter or digit first", ErrCheckpointName, name)
	}
	if err := m.awaitCopying(ctx); err != nil {
		return err
	}
	defer m.copying.Unlock()
	_, err := m.takeCheckpoint(ctx, Checkpoint{VM: id, Name: name, Why: why}, opCopy)
	return err
}

// awaitCopying locks copying, which another VM's volumes may hold for minutes.
func (m *Manager) awaitCopying(ctx context.Context) error {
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

// takeCheckpoint is for who holds copying. With opStop in the place of opCopy it ends the VM,
// for the VM's worker alone, and the checkpoint has what the volumes have then. An automatic
// one is not made where the newest has it all.
func (m *Manager) takeCheckpoint(ctx context.Context, c Checkpoint, op string) (made bool, err error) {
	w, err := m.find(c.VM)
	if err != nil {
		return false, err
	}
	dir := m.volumesOf(c.VM)
	if err := m.settleCheckpoints(dir); err != nil {
		return false, err
	}
	have, err := openCheckpoints(dir)
	if err != nil {
		return false, err
	}
	asked := 0
	for _, old := range have {
		if old.Name == c.Name {
			return false, fmt.Errorf("%w: there is %s already", ErrCheckpointName, c.Name)
		}
		if old.Auto == "" && !strings.HasPrefix(old.Name, before) {
			asked++
		}
	}
	if c.Auto == "" && asked >= MaxCheckpoints {
		return false, fmt.Errorf("there are %d checkpoints, and no more are kept: delete one", asked)
	}
	info, err := os.Stat(filepath.Join(dir, diskFile))
	if err != nil {
		return false, fmt.Errorf("it has no volumes here: %w", err)
	}
	free, err := m.free()
	if err != nil {
		return false, err
	}
	part, image := filepath.Join(dir, checkpointsDir, newCheckpoint), filepath.Join(dir, copiedDisk)
	if err := errors.Join(os.RemoveAll(part), os.RemoveAll(image), os.MkdirAll(part, 0o700)); err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(part)) }() // what is whole has its name
	next := checkpointNote{Checkpoint: c, Seq: 1, Mark: rand.Text()}
	next.Made, next.Pack = m.now().UTC(), w.snapshot().Pack
	ask := shimRequest{Op: op, Name: copiedDisk, Mark: next.Mark, Room: free - free/asideReserve}
	if i := slices.IndexFunc(have, savedCheckpoint.chained); i >= 0 {
		next.Seq, ask.Since = have[i].Seq+1, have[i].Mark
	}
	reply := shimReply{Whole: true}
	if inst, before := w.running(), w.snapshot().Launches; inst == nil {
		err = keepDisk(ctx, filepath.Join(part, changesFile), filepath.Join(dir, diskFile), have, ask.Room)
		if w.snapshot().Launches != before {
			err = errors.Join(err, errors.New("the machine has started meanwhile: try again"))
		}
	} else if reply, err = w.copyVolumes(ctx, inst, ask); err == nil {
		err = keepCopy(ctx, filepath.Join(part, changesFile), image, info.Size(), reply, have)
	}
	if err != nil {
		return false, fmt.Errorf("copy the volumes: %w", errors.Join(err, os.RemoveAll(image)))
	}
	moment("volumes copied")
	if c.Auto != "" && next.Seq > 1 {
		_, changed, err := blocks.Look(filepath.Join(part, changesFile))
		if err != nil {
			return false, err
		}
		if !changed { // the newest one has it all, and the next copy goes on from there
			newest := have[0].checkpointNote
			newest.Mark = next.Mark
			return false, saveJSONFile(filepath.Join(have[0].dir, checkpointFile), newest)
		}
	}
	err = saveJSONFile(filepath.Join(part, checkpointFile), next)
	if err == nil {
		err = os.Rename(part, filepath.Join(dir, checkpointsDir, c.Name))
	}
	moment("checkpoint named")
	if err == nil {
		err = syncFolder(filepath.Join(dir, checkpointsDir))
	}
	if err == nil {
		m.log.Info("checkpoint", "instance", c.VM, "checkpoint", c.Name, "why", c.Why, "whole", reply.Whole)
	}
	return err == nil, err
}

// keepCopy makes a checkpoint's file of the copy of a disk, which it deletes.
func keepCopy(ctx context.Context, path, image string, size int64, copied shimReply, have []savedCheckpoint) error {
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
		err = blocks.TakeDisk(ctx, path, from, below)
	default:
		err = blocks.TakeImage(ctx, path, from, size, copied.Whole, below)
	}
	return errors.Join(err, below.Close(), from.Close(), os.Remove(image))
}

// keepDisk makes a checkpoint's file of a disk that nobody uses.
func keepDisk(ctx context.Context, path, disk string, have []savedCheckpoint, room uint64) error {
	if !slices.ContainsFunc(have, savedCheckpoint.chained) { // the first has all of the disk
		if err := fits(disk, room); err != nil {
			return err
		}
	}
	from, err := os.Open(disk)
	if err != nil {
		return err
	}
	below, err := blocks.OpenStack(filesBelow(have, nil))
	if err == nil {
		err = blocks.TakeDisk(ctx, path, from, below)
	}
	return errors.Join(err, below.Close(), from.Close())
}

// copyVolumes has a VM's keeper make a copy, and end the VM if ask is a stop.
func (w *worker) copyVolumes(ctx context.Context, inst instance, ask shimRequest) (shimReply, error) {
	if ask.Op != opStop {
		return copyVolumes(ctx, inst, ask)
	}
	w.set(func(st *Status) { st.Phase, st.Ready = Stopping, false })
	reply, err := copyVolumes(ctx, inst, ask)
	return reply, errors.Join(err, w.stop(ctx))
}

// copyVolumes asks a VM's keeper for a copy and waits until it is there.
func copyVolumes(ctx context.Context, inst instance, ask shimRequest) (done shimReply, err error) {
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

// Checkpoints are those of a VM, the oldest first.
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

// DropCheckpoint deletes one. Later ones keep the blocks that they need of it.
func (m *Manager) DropCheckpoint(id, name string) error {
	m.copying.Lock()
	defer m.copying.Unlock()
	dir := m.volumesOf(id)
	if note, err := readVolumesNote(dir); err == nil && name != "" && note.ReturnTo == name {
		return fmt.Errorf("the volumes return to checkpoint %s at the next start", name)
	}
	return m.dropCheckpoint(dir, name)
}

// diskUse is what a file takes of the host's disk.
func diskUse(path string) (uint64, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return 0, &fs.PathError{Op: "stat", Path: path, Err: err}
	}
	return uint64(st.Blocks) * 512, nil
}
