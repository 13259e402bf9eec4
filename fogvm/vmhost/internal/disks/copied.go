package disks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/durable"
)

// Other nodes may keep copies of a VM's disks. Such a VM has a folder in copiesDir, on its holder and
// on each standby. The folder has the files of package disklog, and a hard link to the root disk.
// So the path of that disk stays the same when the run directory comes or goes. Without a run
// directory the disk is "parked", and a label describes it. The volumes are in their usual folder.
//
// The caller must not run two of this file's functions for one VM at once. No VM may run.
// Each function can rerun after a crash.

const (
	copiesDir = ".copies"
	copyFile  = "copy.json" // copyNote
	logDir    = "log"
	rootFile  = "root.raw"
	// standbyFile, in a folder of volumes, says that they may be older than those of the holder.
	standbyFile = "standby"
)

type copyNote struct {
	Owner  string `json:"owner,omitempty"`
	Parked bool   `json:"parked,omitempty"`
	// Label describes parked disks that this node's own VM wrote last. Without it, the log's label does.
	Label []byte `json:"label,omitempty"`
	// RootLent means that a release or a restore may have removed the root disk.
	RootLent bool `json:"root_lent,omitempty"`
}

// ErrStandby means that disks are a standby's copy, which only a takeover may use.
var ErrStandby = errors.New("this node has only a standby's copy of the data, which may be out of date; to run the replica on another node, drain this one")

// copyDir returns the folder in copiesDir of the VM whose run directory is run.
func copyDir(run string) string {
	return filepath.Join(filepath.Dir(run), copiesDir, filepath.Base(run))
}

func (s *Store) runDir(id string) string { return filepath.Join(s.dir, id) }

func rootLink(run string) string { return filepath.Join(copyDir(run), rootFile) }

func isStandby(volumes string) bool { return exists(filepath.Join(volumes, standbyFile)) }

func loadCopyNote(run string) (note copyNote, err error) {
	err = durable.ReadJSONIfExists(filepath.Join(copyDir(run), copyFile), &note)
	note.Parked = note.Parked || isStandby(VolumeDir(run))
	return note, err
}

func saveCopyNote(run string, note copyNote) error {
	if err := makeFolder(copyDir(run)); err != nil {
		return err
	}
	return durable.SaveJSON(filepath.Join(copyDir(run), copyFile), note)
}

// makeFolder durably creates a folder two levels below the Store's.
func makeFolder(dir string) error {
	if exists(dir) {
		return nil
	}
	parent := filepath.Dir(dir)
	return errors.Join(os.MkdirAll(dir, 0o700), durable.SyncFolder(parent), durable.SyncFolder(filepath.Dir(parent)))
}

func logFiles(run string) disklog.Files {
	return disklog.Files{Dir: filepath.Join(copyDir(run), logDir), Disks: [disklog.Disks]string{rootLink(run), filepath.Join(VolumeDir(run), DiskFile)}}
}

// DiskPaths returns the root disk and the volumes of the VM whose run directory is run.
func DiskPaths(run string) [disklog.Disks]string {
	return [disklog.Disks]string{filepath.Join(run, DiskFile), filepath.Join(VolumeDir(run), DiskFile)}
}

// HasCopy reports whether a VM's disks are copied, or were until recently.
func (s *Store) HasCopy(id string) bool {
	return exists(copyDir(s.runDir(id))) || isStandby(s.VolumesOf(id))
}

// IsParked reports whether a VM's root disk is outside its run directory. An error counts as true.
func (s *Store) IsParked(id string) bool {
	note, err := loadCopyNote(s.runDir(id))
	return err != nil || note.Parked
}

// IsStandby reports whether a VM's disks were last written by another node.
func (s *Store) IsStandby(id string) bool { return isStandby(s.VolumesOf(id)) }

// CopyFiles returns the files of a VM's copy, as they are now.
func (s *Store) CopyFiles(ctx context.Context, id, owner string) (disklog.Files, error) {
	run := s.runDir(id)
	files := logFiles(run)
	note, err := s.settleCopy(ctx, id, owner)
	files.Label, files.MayChange[0] = note.Label, note.RootLent
	if err == nil && !note.Parked {
		files.Label, err = labelOf(run, true)
		files.MayChange[0] = note.RootLent || hasAnotherRoot(run, files.Label)
	}
	return files, err
}

// hasAnotherRoot reports whether the present label names another root disk than the copy's last commit does. A
// release has then replaced that disk, perhaps by a smaller one. If a label is unreadable, the disk counts as the same.
func hasAnotherRoot(run string, present []byte) bool {
	was, err := storedLabel(run)
	now, nowErr := decodeLabel(present)
	return err == nil && nowErr == nil && now.VM.Incarnation != "" && now.VM.Incarnation != was.VM.Incarnation
}

// StartFiles is CopyFiles for the shim, after the disks of its run directory were made.
func StartFiles(run string) (disklog.Files, error) {
	files := logFiles(run)
	note, err := loadCopyNote(run)
	switch {
	case err != nil:
		return files, err
	case note.Parked:
		return files, ErrStandby
	}
	if _, err := linkRoot(run, note); err != nil {
		return files, err
	}
	files.Label, err = LabelOf(run)
	files.MayChange[0] = hasAnotherRoot(run, files.Label)
	return files, err
}

// settleCopy finishes what a crash has interrupted, and links the present root disk.
func (s *Store) settleCopy(ctx context.Context, id, owner string) (copyNote, error) {
	run := s.runDir(id)
	note, err := loadCopyNote(run)
	if err == nil && owner != "" && note.Owner != owner {
		if volumes, err := readVolumesNote(VolumeDir(run)); err != nil || volumes.Owner != "" && volumes.Owner != owner || note.Owner != "" {
			return note, errors.Join(fmt.Errorf("the disks of %s belong to another owner", id), err)
		}
		note.Owner = owner
		err = saveCopyNote(run, note)
	}
	if err != nil || note.Parked {
		return note, err
	}
	if err := s.finishReplacing(ctx, id, note.RootLent); err != nil {
		return note, err
	}
	switch {
	case exists(filepath.Join(run, DiskFile)):
		return linkRoot(run, note)
	case exists(rootLink(run)): // the run directory was lost
		note.Parked = true
		return note, saveCopyNote(run, note)
	}
	return note, nil
}

// finishReplacing completes a restore that a crash left without a disk, which would count as lost.
func (s *Store) finishReplacing(ctx context.Context, id string, lent bool) error {
	if err := s.finishRestore(ctx, id); err != nil || !lent && exists(s.pathOf(id, volumesPart)) {
		return err
	}
	note, err := readVolumesNote(s.VolumesOf(id))
	lacksVolumes, lacksRoot := !exists(s.pathOf(id, volumesPart)), !exists(s.pathOf(id, diskPart))
	switch {
	case err != nil:
		return err
	case note.ReturnTo == "" && lacksVolumes && hadVolumes(s.runDir(id)):
		return s.takeOverVolumes(ctx, id)
	case note.ReturnTo != "" && (lacksVolumes && !note.NoVolumes || lacksRoot && note.ReturnDisk != DiskTarget{} && exists(s.runDir(id))):
		return s.restoreCheckpoint(ctx, id, note.restoreRequest)
	}
	return nil
}

func linkRoot(run string, note copyNote) (copyNote, error) {
	if err := linkFile(filepath.Join(run, DiskFile), rootLink(run)); err != nil || !note.RootLent {
		return note, err
	}
	note.RootLent = false
	return note, saveCopyNote(run, note)
}

// linkFile durably makes to a second name of from.
func linkFile(from, to string) error {
	if isSameFile(from, to) {
		return nil
	}
	err := errors.Join(makeFolder(filepath.Dir(to)), os.RemoveAll(to+".new"))
	if err == nil {
		err = os.Link(from, to+".new")
	}
	if err == nil {
		err = os.Rename(to+".new", to)
	}
	if err != nil {
		return fmt.Errorf("link the root disk: %w", err)
	}
	return durable.SyncFolder(filepath.Dir(to))
}

func isSameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// removeFile durably removes a file, if it exists.
func removeFile(path string) error {
	if !exists(path) {
		return nil
	}
	return errors.Join(os.Remove(path), durable.SyncFolder(filepath.Dir(path)))
}

// LendCopy lets the holder's Manager replace or start the disks. A parked root disk gets a run
// directory again; unparked is then true, even with an error.
func (s *Store) LendCopy(ctx context.Context, id, owner string) (unparked bool, err error) {
	run := s.runDir(id)
	note, err := s.settleCopy(ctx, id, owner)
	if unparked = note.Parked; err == nil && unparked {
		note, err = s.unpark(id, note)
	}
	if err != nil {
		return unparked, err
	}
	if was, err := storedLabel(run); err == nil && was.VM.DiskBytes > 0 && !note.RootLent && !exists(filepath.Join(run, DiskFile)) {
		return unparked, fmt.Errorf("its disk %s", isLost)
	}
	note.RootLent = true
	if err := saveCopyNote(run, note); err != nil {
		return unparked, err
	}
	// Otherwise a stream could later write to a disk that was set aside, or that became a checkpoint.
	return unparked, removeFile(rootLink(run))
}

const isLost = "is missing on this node, so the VM does not start empty; a standby's copy must replace it"

func hadVolumes(run string) bool {
	was, err := storedLabel(run)
	return HasData(VolumeDir(run)) || err == nil && was.VolumesExist
}

// CheckVolumesExist returns an error if a start would create copied volumes anew, although they existed.
func (s *Store) CheckVolumesExist(id string) error {
	if !exists(s.pathOf(id, volumesPart)) && hadVolumes(s.runDir(id)) {
		return fmt.Errorf("the file of its volumes %s", isLost)
	}
	return nil
}

// Park removes a VM's run directory, and keeps its root disk with the copy.
func (s *Store) Park(ctx context.Context, id, owner string) error {
	run := s.runDir(id)
	note, err := s.settleCopy(ctx, id, owner)
	if err == nil && !note.Parked {
		if note.Label, err = labelOf(run, true); err == nil {
			note.Parked = true
			err = saveCopyNote(run, note)
		}
	}
	if err != nil {
		return err
	}
	return s.clearRunDir(id, note.Owner)
}

// clearRunDir removes a run directory, or sets it aside if its disk is not the copy's.
func (s *Store) clearRunDir(id, owner string) error {
	run := s.runDir(id)
	if disk := filepath.Join(run, DiskFile); !exists(disk) || isSameFile(disk, rootLink(run)) {
		return s.RemoveDir(run)
	}
	return s.setRunDirAside(id, owner, "a copy from another node replaced it")
}

// setRunDirAside is SetAside under the name in the directory's definition, if the directory exists.
func (s *Store) setRunDirAside(id, owner, why string) error {
	if !exists(s.runDir(id)) {
		return nil
	}
	var spec definition
	if err := durable.ReadJSONIfExists(filepath.Join(s.runDir(id), DefinitionFile), &spec); err != nil {
		return err
	}
	return s.SetAside(id, spec.VM.Incarnation, owner, why)
}

// BecomeStandby prepares a VM's disks for the writes of another node.
func (s *Store) BecomeStandby(ctx context.Context, id, owner string) error {
	run, volumes := s.runDir(id), s.VolumesOf(id)
	if _, err := s.settleCopy(ctx, id, owner); err != nil { // it may need the lock
		return err
	}
	if !isStandby(volumes) {
		unlock, ok := s.TryLock(id)
		if !ok {
			return fmt.Errorf("a checkpoint of %s is being made", id)
		}
		defer unlock()
	}
	if err := errors.Join(s.Park(ctx, id, owner), s.noteOwner(id, owner)); err != nil {
		return err
	}
	// The holder's label says from now on what was restored. A request of an earlier time must not apply later.
	err := s.changeVolumesNote(id, func(n *volumesNote) { *n = volumesNote{VM: id, Owner: n.Owner, NoVolumes: n.NoVolumes} })
	if err == nil && !isStandby(volumes) {
		err = removeUploads(volumes)
	}
	if err == nil && !isStandby(volumes) {
		err = durable.SaveJSON(filepath.Join(volumes, standbyFile), struct{}{})
	}
	if note, loadErr := loadCopyNote(run); err != nil || loadErr != nil || note.Label == nil {
		return errors.Join(err, loadErr)
	}
	return saveCopyNote(run, copyNote{Owner: owner, Parked: true})
}

// EndCopy makes copied disks ordinary ones. Unless this node is known to be their holder, it returns
// ErrStandby for a standby's.
func (s *Store) EndCopy(id string, isHolder bool) error {
	run := s.runDir(id)
	note, err := loadCopyNote(run)
	standby := isStandby(s.VolumesOf(id))
	switch {
	case err != nil || !s.HasCopy(id):
		return err
	case s.host.IsDeleted(id, note.Owner) && note.Parked:
		err = s.keepParkedData(id, note)
	case standby && !isHolder:
		err = ErrStandby
	case note.Parked:
		_, err = s.unpark(id, note)
	}
	if _, left := s.host.FindReplica(id); err == nil && left != nil {
		err = errors.Join(s.setRunDirAside(id, note.Owner, "its replica left this node"), s.MarkVolumesLeft(id))
	}
	if last := findLastWrite(run); err == nil && last.Origin != 0 && exists(filepath.Join(s.VolumesOf(id), volumesFile)) {
		err = s.changeVolumesNote(id, func(n *volumesNote) { n.LastWrite = last })
	}
	if err != nil {
		return err
	}
	return s.removeCopyDir(id)
}

// RetireCopy is EndCopy for a replica that goes on with another node's copy.
func (s *Store) RetireCopy(id string) error {
	if err := s.EndCopy(id, true); err != nil || !exists(filepath.Join(s.VolumesOf(id), volumesFile)) {
		return err
	}
	return s.changeVolumesNote(id, func(n *volumesNote) { n.Superseded = n.Left })
}

// LastWrite tells which of a deleted instance's copies is the latest. Epoch and Seq are a position in
// the log, and compare only among equal origins.
type LastWrite struct {
	Origin uint64 `json:"origin"`
	Epoch  uint64 `json:"epoch"`
	Seq    uint64 `json:"seq"`
}

// findLastWrite returns zero for a missing or damaged log, which must not keep volumes from being
// listed or erased.
func findLastWrite(run string) LastWrite {
	origin, p, err := disklog.StoredPosition(nil, logFiles(run).Dir)
	if err != nil {
		return LastWrite{}
	}
	return LastWrite{origin, uint64(p.Epoch), p.Seq}
}

func (s *Store) removeCopyDir(id string) error {
	if dir := copyDir(s.runDir(id)); exists(dir) {
		return errors.Join(s.RemoveDir(dir), durable.SyncFolder(filepath.Dir(dir)))
	}
	return nil
}

// DeleteCopy deletes the disks and checkpoints of a standby, or of a former holder. Disks that were
// never part of a copy stay, and so do the checkpoints of SaveCopy, which no other node has.
func (s *Store) DeleteCopy(ctx context.Context, id string) error {
	if _, err := storedLabel(s.runDir(id)); errors.Is(err, disklog.ErrNoCopy) && !isStandby(s.VolumesOf(id)) {
		return s.EndCopy(id, false)
	}
	if err := s.Park(ctx, id, ""); err != nil {
		return err
	}
	unlock, ok := s.TryLock(id)
	if !ok {
		return fmt.Errorf("the checkpoints of %s are in use", id)
	}
	defer unlock()
	if err := s.deleteCopiedVolumes(id); err != nil {
		return err
	}
	return s.removeCopyDir(id)
}

func (s *Store) deleteCopiedVolumes(id string) error {
	dir := s.VolumesOf(id)
	all, err := s.Checkpoints(id)
	isSaved := func(c Checkpoint) bool { return strings.HasPrefix(c.Name, savedCopyPrefix) }
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(all, isSaved) {
		return s.RemoveDir(dir)
	}
	for _, name := range []string{DiskFile, dataFile, restoreFile, standbyFile} {
		if err := removeFile(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	for _, c := range slices.Backward(slices.DeleteFunc(all, isSaved)) {
		if err := s.dropCheckpoint(dir, c.Name); err != nil {
			return err
		}
	}
	return errors.Join(s.noteLabel(id, label{}), s.MarkVolumesLeft(id))
}

// ListCopies returns, for each VM with a copy here, whether its instance was deleted.
func (s *Store) ListCopies() (isDeleted map[string]bool, err error) {
	isDeleted = map[string]bool{}
	entries, err := durable.ReadDirIfExists(filepath.Join(s.dir, copiesDir))
	for _, e := range entries {
		note, loadErr := loadCopyNote(s.runDir(e.Name()))
		err = errors.Join(err, loadErr)
		if loadErr == nil {
			isDeleted[e.Name()] = s.host.IsDeleted(e.Name(), note.Owner)
		}
	}
	return isDeleted, err
}
