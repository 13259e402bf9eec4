package disks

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

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
)

// A checkpoint is the content of a VM's volumes, its disk, or both, at one moment. Each is a folder
// that gets its name only when it is complete. checkpoint_files.go describes the files in it.

const (
	checkpointsDir = "checkpoints" // in the folder of a VM's volumes
	checkpointFile = "checkpoint.json"
	// MaxCheckpoints limits the requested checkpoints of one VM. Checkpoints of replaced volumes,
	// whose names start with beforePrefix, do not count.
	MaxCheckpoints = 16
	beforePrefix   = "before-"
)

// newCheckpoint is the folder in checkpointsDir of the checkpoint that is being made.
const newCheckpoint = ".new"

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
	// ReplacedBy is the ID of the restore that has replaced this content, if one has made the checkpoint.
	ReplacedBy string `json:"replaced_by,omitempty"`

	Bytes     uint64 `json:"-"` // the size of the volumes' disk; 0: it has no volumes
	DiskBytes uint64 `json:"-"` // the size of the VM's disk, which fits only Pack; 0: not included
	Used      uint64 `json:"-"` // bytes allocated on the host
	Damaged   bool   `json:"-"` // a part of it cannot be restored
}

var (
	// ErrNoCheckpoint means that no checkpoint has the given name.
	ErrNoCheckpoint = errors.New("no such checkpoint")
	// ErrCheckpointName means that the name is invalid or already in use.
	ErrCheckpointName = errors.New("choose another name for the checkpoint")
)

// TakeCheckpoint saves the current content of a VM's volumes. The guest keeps running.
func (s *Store) TakeCheckpoint(ctx context.Context, id, name, why string) error {
	return s.takeRequested(ctx, id, name, why, copyVolumes)
}

// TakeCheckpointWithDisk is TakeCheckpoint for the volumes, if the VM has any, and the disk. It
// leaves the disk out if the VM has none yet.
func (s *Store) TakeCheckpointWithDisk(ctx context.Context, id, name, why string) error {
	return s.takeRequested(ctx, id, name, why, copyWithDisk)
}

// copyMode says what a checkpoint copies, as a set of bits.
type copyMode int

const (
	copyVolumes   copyMode = 0
	copyWithDisk  copyMode = 1 // the disk too
	copyAfterStop copyMode = 2 // stop the VM, and copy the final content
)

// modeOf returns the mode of a checkpoint of a VM that goes on running.
func modeOf(withDisk bool) copyMode {
	if withDisk {
		return copyWithDisk
	}
	return copyVolumes
}

func (s *Store) takeRequested(ctx context.Context, id, name, why string, mode copyMode) error {
	if !checkpointName.MatchString(name) {
		return fmt.Errorf("%w: %q must be 1 to 40 of a-z, 0-9, . and -, starting with a letter or digit", ErrCheckpointName, name)
	}
	unlock, err := s.lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	if s.IsStandby(id) {
		return ErrStandby
	}
	_, err = s.takeCheckpoint(ctx, Checkpoint{VM: id, Name: name, Why: why}, mode)
	return err
}

// takeCheckpoint needs the replica's lock. It skips an automatic checkpoint if nothing has changed
// since the newest one, and that one can stand in for it.
func (s *Store) takeCheckpoint(ctx context.Context, c Checkpoint, mode copyMode) (made bool, err error) {
	replica, err := s.host.FindReplica(c.VM)
	if err != nil {
		return false, err
	}
	dir := s.VolumesOf(c.VM)
	if err := s.compactCheckpoints(dir); err != nil {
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
	job := copyJob{
		replica: replica, dir: filepath.Join(dir, checkpointsDir, newCheckpoint),
		ask: CopyRequest{Mark: rand.Text(), Stop: mode&copyAfterStop != 0, Background: c.Auto == AutoPeriodic},
	}
	job.replica.ID = c.VM
	withDisk := mode&copyWithDisk != 0 && replica.DiskBytes > 0
	if !withDisk || replica.VolumeBytes > 0 {
		if err := job.planCopy(volumesPart, s.pathOf(c.VM, volumesPart), have); err != nil {
			return false, fmt.Errorf("the VM has no volumes on this node: %w", err)
		}
	}
	if withDisk {
		if err := errors.Join(job.planCopy(diskPart, s.pathOf(c.VM, diskPart), have), s.noteOwner(c.VM, replica.Owner)); err != nil {
			return false, fmt.Errorf("copy the disk: %w", err)
		}
	}
	part := job.dir
	if err := errors.Join(os.RemoveAll(part), os.MkdirAll(part, 0o700)); err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(part)) }() // a complete one has been renamed
	next := checkpointNote{Checkpoint: c, Seq: 1, Mark: job.ask.Mark}
	next.Made, next.Pack = s.Now().UTC(), replica.Pack
	if len(have) > 0 {
		next.Seq = have[0].Seq + 1
	}
	if withDisk {
		next.DiskMark = next.Mark
	}
	copied, err := s.writeChangesIfRoom(ctx, job)
	if err != nil {
		return false, fmt.Errorf("copy the volumes: %w", err)
	}
	durable.CrashPoint("volumes copied")
	if newest, found, err := job.findStandIn(next.Checkpoint); err != nil {
		return false, err
	} else if found { // it is current, and becomes the base of the next copy
		note := newest.checkpointNote
		note.Mark = next.Mark
		if withDisk {
			note.DiskMark = next.Mark
		}
		return false, durable.SaveJSON(filepath.Join(newest.dir, checkpointFile), note)
	}
	err = saveNewNote(part, next)
	if err == nil {
		err = os.Rename(part, filepath.Join(dir, checkpointsDir, c.Name))
	}
	durable.CrashPoint("checkpoint named")
	if err == nil {
		err = durable.SyncFolder(filepath.Join(dir, checkpointsDir))
	}
	if err == nil {
		s.log.Info("checkpoint", "instance", c.VM, "checkpoint", c.Name, "why", c.Why, "whole", copied.Whole)
	}
	return err == nil, err
}

// findStandIn returns the newest checkpoint, if it has all that the job has copied and makes next needless.
func (j copyJob) findStandIn(next Checkpoint) (newest savedCheckpoint, found bool, err error) {
	for n, p := range j.parts {
		if len(p.chain) == 0 || p.chain[0].Damaged || !p.chain[0].canStandInFor(next) || n > 0 && p.chain[0].Name != newest.Name {
			return newest, false, nil
		}
		newest = p.chain[0]
		files, err := changesIn(j.dir, p.part) // a draft may lie below the copy
		if err != nil || len(files) == 0 {
			return newest, false, err
		}
		for _, file := range files {
			if _, changed, err := blocks.Stat(file); err != nil || changed {
				return newest, false, err
			}
		}
	}
	return newest, true, nil
}

// canStandInFor reports whether c makes a later checkpoint with the same content needless. A rollback finds the end of
// a release by its kind and its pack.
func (c Checkpoint) canStandInFor(later Checkpoint) bool {
	return later.Auto == AutoPeriodic || later.Auto == AutoRelease && c.Auto == AutoRelease && c.Pack == later.Pack
}

// Checkpoints lists a VM's checkpoints, oldest first.
func (s *Store) Checkpoints(id string) ([]Checkpoint, error) {
	have, err := openCheckpoints(s.VolumesOf(id))
	// Listing does not wait for the replica's lock, so a deletion may move files meanwhile.
	for try := 0; errors.Is(err, fs.ErrNotExist) && try < 2*MaxCheckpoints; try++ {
		have, err = openCheckpoints(s.VolumesOf(id))
	}
	if err != nil {
		return nil, err
	}
	if slices.ContainsFunc(have, savedCheckpoint.isUnrecorded) {
		if unlock, ok := s.TryLock(id); ok { // the record makes the mirror repair it
			_, err := openToChange(s.VolumesOf(id))
			unlock()
			if err != nil {
				s.log.Warn("checkpoints", "instance", id, "err", err)
			}
		}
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
func (s *Store) DropCheckpoint(id, name string) error {
	unlock, err := s.lock(context.Background(), id)
	if err != nil {
		return err
	}
	defer unlock()
	return s.dropUnlessNeeded(id, name)
}

// isNeeded reports whether a restore waits for a checkpoint. Deletions must go on if a note is damaged.
func (s *Store) isNeeded(c Checkpoint) bool {
	pending, err := s.pendingBindings(c.VM)
	if err != nil {
		s.log.Warn("cannot tell whether a restore needs a checkpoint", "instance", c.VM, "err", err)
	}
	return slices.ContainsFunc(pending, func(b binding) bool { return b.Checkpoint == c.Name })
}

// dropUnlessNeeded needs the replica's lock.
func (s *Store) dropUnlessNeeded(id, name string) error {
	if s.isNeeded(Checkpoint{VM: id, Name: name}) {
		return fmt.Errorf("checkpoint %s is needed for a restore at the next start", name)
	}
	return s.dropCheckpoint(s.VolumesOf(id), name)
}

// CheckpointPacks returns the packs that the disks in this host's checkpoints need.
func (s *Store) CheckpointPacks() (packs []string, err error) {
	entries, err := durable.ReadDirIfExists(filepath.Join(s.dir, volumesDir))
	for _, e := range entries {
		list, listErr := s.Checkpoints(e.Name())
		err = errors.Join(err, listErr)
		for _, c := range list {
			if c.DiskBytes > 0 && c.Pack != "" && !slices.Contains(packs, c.Pack) {
				packs = append(packs, c.Pack)
			}
		}
	}
	return packs, err
}
