package disks

import (
	"context"
	"errors"
	"os"
	"path/filepath"

	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/codes"
)

// copyJob writes the changes files of a new checkpoint.
type copyJob struct {
	replica Replica
	dir     string // of the checkpoint
	ask     CopyRequest
	parts   []partCopy
}

type partCopy struct {
	part
	disk  string // the file that the VM runs with
	size  int64
	chain []savedCheckpoint // that the copy builds on
}

// planCopy adds a part to the job.
func (j *copyJob) planCopy(p part, disk string, have []savedCheckpoint) error {
	info, err := os.Stat(disk)
	if err != nil {
		return err
	}
	chain := chainOf(have, p, uint64(info.Size()))
	var newest checkpointNote
	if len(chain) > 0 && !chain[0].Damaged { // only a whole copy has the blocks that replace the damaged ones
		newest = chain[0].checkpointNote
	}
	if p == diskPart {
		j.ask.DiskName, j.ask.DiskSince = copiedFiles[p], newest.DiskMark
	} else {
		j.ask.Name, j.ask.Since = copiedFiles[p], newest.Mark
	}
	j.parts = append(j.parts, partCopy{p, disk, info.Size(), chain})
	return nil
}

// writeChangesIfRoom reserves the space of a whole copy for writeChanges. If other copies hold that
// space, it tries without, because most copies contain only changes. It waits for the other copies
// only if that fails.
func (s *Store) writeChangesIfRoom(ctx context.Context, j copyJob) (Copy, error) {
	var need uint64
	for _, p := range j.parts {
		used, err := allocatedBytes(p.disk)
		if err != nil {
			return Copy{}, err
		}
		need += used
	}
	write := func(r reservation) (Copy, error) {
		defer r.release()
		j.ask.Room = r.room
		return s.writeChanges(ctx, j)
	}
	r, err := s.reserve(need)
	if err != nil {
		return Copy{}, err
	}
	if copied, err := write(r); err == nil || r.crowded == nil || j.ask.Stop {
		return copied, err
	}
	if err := errors.Join(os.RemoveAll(j.dir), os.Mkdir(j.dir, 0o700)); err != nil {
		return Copy{}, err
	}
	if r, err = s.waitForRoom(ctx, need); err != nil {
		return Copy{}, err
	}
	return write(r)
}

// writeChanges writes how each part differs from the newest checkpoint of its chain.
func (s *Store) writeChanges(ctx context.Context, j copyJob) (copied Copy, err error) {
	id := j.replica.ID
	before, err := s.host.FindReplica(id)
	if err != nil {
		return copied, err
	}
	if before.VM == nil {
		copied, err = Copy{Whole: true}, j.copyAtRest(ctx)
	} else {
		copied, err = s.copyRunning(ctx, j, before.VM)
	}
	switch after, gone := s.host.FindReplica(id); {
	case gone != nil:
	case before.VM == nil && (after.Launches != before.Launches || after.VM != nil):
		err = errors.Join(err, codes.VMEnded.Wrap(errors.New("the VM started during the copy: try again")))
	case j.ask.DiskName != "" && after.Pack != j.replica.Pack:
		err = errors.Join(err, codes.VMEnded.Wrap(errors.New("a release replaced the VM during the copy: try again")))
	}
	return copied, err
}

// copyRunning has the VM write its copies into the folder of its volumes, and converts them.
func (s *Store) copyRunning(ctx context.Context, j copyJob, vm RunningVM) (copied Copy, err error) {
	volumes := s.VolumesOf(j.replica.ID)
	if err := removeFiles(volumes, copiedFiles); err != nil {
		return copied, err
	}
	j.ask.OffersDraft = !j.ask.Stop && !j.ask.Background // only the VM paces its copies
	if copied, err = vm.CopyVolumes(ctx, j.ask); err == nil && copied.WantsDraft {
		copied, err = s.copyAfterDraft(ctx, j, vm, copied)
	}
	for _, p := range j.parts {
		if err != nil {
			break
		}
		if copied.Unchanged {
			err = blocks.CreateUnchanged(filepath.Join(j.dir, changesFiles[p.part]), p.size)
			continue
		}
		err = j.writePart(p, filepath.Join(volumes, copiedFiles[p.part]), func(path string, from *os.File, below blocks.Stack) error {
			if copied.Raw {
				return blocks.CreateFromDisk(ctx, path, from, below)
			}
			return blocks.CreateFromImage(ctx, path, from, p.size, copied.isWhole(p.part), below)
		})
	}
	return copied, errors.Join(err, removeFiles(volumes, copiedFiles))
}

func (c Copy) isWhole(p part) bool { return [partCount]bool{c.Whole, c.DiskWhole}[p] }

func removeFiles(dir string, names [partCount]string) (err error) {
	for _, name := range names {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, name)))
	}
	return err
}

// copyAtRest reads the disks of a VM that does not run.
func (j copyJob) copyAtRest(ctx context.Context) error {
	var whole []string
	for _, p := range j.parts {
		if len(p.chain) == 0 {
			whole = append(whole, p.disk)
		}
	}
	if err := CheckCopiesFit(whole, j.ask.Room); err != nil {
		return err
	}
	for _, p := range j.parts {
		if err := j.writePart(p, p.disk, func(path string, from *os.File, below blocks.Stack) error {
			return blocks.CreateFromDisk(ctx, path, from, below)
		}); err != nil {
			return err
		}
	}
	return nil
}

// writePart writes a part's changes file on top of its chain and of its draft, if it has one.
func (j copyJob) writePart(p partCopy, source string, create func(path string, from *os.File, below blocks.Stack) error) error {
	if err := j.writeFile(p, changesFiles[p.part], source, create); err != nil {
		return err
	}
	return mergeChanges(j.dir, p.part)
}

// writeFile opens source and all that the part builds on, and has create write the named file.
func (j copyJob) writeFile(p partCopy, name, source string, create func(path string, from *os.File, below blocks.Stack) error) error {
	files, err := changesIn(j.dir, p.part)
	if err != nil {
		return err
	}
	for _, c := range p.chain {
		files = append(files, c.parts[p.part].files...)
	}
	from, err := os.OpenFile(source, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	below, err := blocks.OpenStack(files)
	if err == nil {
		err = create(filepath.Join(j.dir, name), from, below)
	}
	return errors.Join(err, below.Close(), from.Close())
}
