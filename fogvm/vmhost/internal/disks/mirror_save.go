package disks

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
)

// savedCopyPrefix begins the names of the checkpoints that SaveCopy makes.
const savedCopyPrefix = beforePrefix + "takeover-"

// SaveCopy keeps the disks of a VM's copy as a checkpoint. files is the result of CopyFiles, or zero if the VM
// has no copy here. Its ordinary disks are then saved. A standby's copy that never arrived is not.
func (s *Store) SaveCopy(ctx context.Context, id string, files disklog.Files, why string) error {
	l, err := storedLabel(s.runDir(id))
	if errors.Is(err, disklog.ErrNoCopy) || errors.Is(err, disklog.ErrDamaged) {
		if s.IsStandby(id) {
			return nil
		}
		err = nil
		if files.Dir == "" {
			files.Disks = [disklog.Disks]string{s.pathOf(id, diskPart), s.pathOf(id, volumesPart)}
			files.Label, err = LabelOf(s.runDir(id))
		}
	}
	if err == nil && files.Label != nil {
		l, err = decodeLabel(files.Label)
	}
	if err != nil {
		return err
	}
	note, err := loadCopyNote(s.runDir(id))
	if err == nil && note.Owner != "" && !exists(s.VolumesOf(id)) { // a former holder without volumes has no folder for checkpoints
		err = s.noteOwner(id, note.Owner)
	}
	if err != nil {
		return err
	}
	c := Checkpoint{VM: id, Name: savedCopyPrefix, Why: why, Pack: cmp.Or(l.VM.Pack, l.Pack)}
	return s.saveParts(ctx, c, partPaths{diskPart: files.Disks[0], volumesPart: files.Disks[1]})
}

// saveParts keeps idle disks as a checkpoint, whose name is that of c and the time. It does nothing if
// the newest checkpoint has such a name and the same content.
func (s *Store) saveParts(ctx context.Context, c Checkpoint, paths partPaths) (err error) {
	unlock, err := s.lock(ctx, c.VM)
	if err != nil {
		return err
	}
	defer unlock()
	m := mirror{s: s, id: c.VM}
	if !slices.ContainsFunc(paths[:], func(path string) bool { return path != "" && exists(path) }) {
		return nil
	}
	if err := s.compactCheckpoints(m.volumes()); err != nil {
		return err
	}
	have, err := openCheckpoints(m.volumes())
	if err != nil {
		return err
	}
	job := copyJob{dir: filepath.Join(m.root(), newCheckpoint)}
	for p, path := range paths {
		if path != "" && exists(path) {
			if err := job.planCopy(part(p), path, have); err != nil {
				return err
			}
		}
	}
	if job.parts = slices.DeleteFunc(job.parts, func(p partCopy) bool { return p.size == 0 }); len(job.parts) == 0 {
		return nil
	}
	if err := errors.Join(m.makeRoot(), os.RemoveAll(job.dir), os.Mkdir(job.dir, 0o700)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(job.dir)) }()
	changed, err := s.copyIdleParts(ctx, job, have)
	if err != nil || !changed && strings.HasPrefix(have[0].Name, c.Name) {
		return err
	}
	c.Made = s.Now().UTC()
	prefix := c.Name
	for at := c.Made; c.Name == prefix || exists(filepath.Join(m.root(), c.Name)); at = at.Add(time.Second) {
		c.Name = prefix + at.Format("20060102-150405")
	}
	return m.install(job.dir, c, have)
}

// copyIdleParts writes the files of a job, and reports whether they differ from the newest checkpoint.
func (s *Store) copyIdleParts(ctx context.Context, job copyJob, have []savedCheckpoint) (changed bool, err error) {
	space, err := s.reserve(0)
	if err != nil {
		return false, err
	}
	defer space.release()
	var chained []partCopy
	var whole []string
	for _, p := range job.parts {
		if len(p.chain) == 0 || p.chain[0].parts[p.part].bytes > uint64(p.size) {
			whole = append(whole, p.disk)
		}
	}
	if err := CheckCopiesFit(whole, space.room); err != nil {
		return false, err
	}
	for _, p := range job.parts {
		if len(p.chain) == 0 || p.chain[0].parts[p.part].bytes <= uint64(p.size) {
			chained = append(chained, p)
		} else if err := durable.CopyFile(filepath.Join(job.dir, wholeFiles[p.part]), p.disk); err != nil { // a chain never shrinks
			return false, err
		}
	}
	changed = len(chained) < len(job.parts)
	job.parts, job.ask.Room = chained, space.room
	if err := job.copyAtRest(ctx); err != nil {
		return false, err
	}
	for _, p := range chained {
		_, any, err := blocks.Stat(filepath.Join(job.dir, changesFiles[p.part]))
		if err != nil {
			return false, err
		}
		changed = changed || any || len(p.chain) == 0 || p.chain[0].Name != have[0].Name
	}
	return changed, nil
}
