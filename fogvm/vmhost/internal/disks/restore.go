package disks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost/internal/blocks"
	"github.com/formthefog/formation/internal/durable"
)

// A restore replaces a VM's volumes with data from elsewhere: an upload, a bound checkpoint, or the volumes of a deleted
// instance (see TransferVolumes). The ID of the latter kind is that of the VM that left the volumes.
// The data changes nothing until the owner's spec names the restore.
// The VM's worker then calls ApplyRestore.

// Files in the folder of a VM's volumes.
const (
	restoreFile = "restore.json" // restoreNote
	// uploadPrefix is followed by the restore's ID. An upload is the volumes' disk, or a folder with
	// wholeFiles and an uploadFile.
	uploadPrefix = "upload-"
	uploadFile   = "upload.json" // uploadNote
)

// uploadNote describes an upload that includes the VM's disk, or was made from a checkpoint.
type uploadNote struct {
	To         DiskTarget `json:"to"`
	Owner      string     `json:"owner,omitempty"`
	Checkpoint string     `json:"checkpoint,omitempty"`
}

// readUploadNote returns the zero note for an upload without a disk.
func readUploadNote(upload string) (note uploadNote, err error) {
	err = durable.ReadJSON(filepath.Join(upload, uploadFile), &note)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		err = nil
	}
	return note, err
}

// uploadExpiry is how long an upload waits for the spec that names it. A later upload ends the wait
// after restoreExpiry, because it is usually the same command again and needs the space.
const uploadExpiry = time.Hour

// restoreNote names the latest restore of the volumes.
type restoreNote struct {
	ID string `json:"id"`
	// Unfinished means that the disk may be missing, because its replacement has begun.
	Unfinished bool `json:"unfinished,omitempty"`
}

func readRestoreNote(dir string) (note restoreNote, err error) {
	err = durable.ReadJSONIfExists(filepath.Join(dir, restoreFile), &note)
	return note, err
}

// Restored returns the ID of the latest finished restore of a VM's volumes, or "".
func (s *Store) Restored(id string) string {
	note, err := readRestoreNote(s.VolumesOf(id))
	if err != nil || note.Unfinished { // PrepareVolumes reports the error
		return ""
	}
	return note.ID
}

// ReceiveRestore stores the output of SendCheckpoint as the data of a restore. It refuses a disk of
// more than size bytes.
func (s *Store) ReceiveRestore(ctx context.Context, id, restore string, size uint64, r io.Reader) error {
	return s.receiveRestore(ctx, id, restore, [partCount]uint64{volumesPart: size}, DiskTarget{}, r)
}

// ReceiveRestoreWithDisk is ReceiveRestore for the output of SendCheckpointWithDisk. volumeBytes is 0
// if no volumes follow the disk.
func (s *Store) ReceiveRestoreWithDisk(ctx context.Context, id, restore string, to DiskTarget, diskBytes, volumeBytes uint64, r io.Reader) error {
	if !stmt.IsLabel(to.Incarnation) || diskBytes == 0 {
		return fmt.Errorf("%s has no disk %.80q", id, to.Incarnation)
	}
	return s.receiveRestore(ctx, id, restore, [partCount]uint64{volumeBytes, diskBytes}, to, r)
}

func (s *Store) receiveRestore(ctx context.Context, id, restore string, most [partCount]uint64, to DiskTarget, r io.Reader) error {
	size := most[volumesPart] + most[diskPart]
	if !stmt.IsLabel(restore) {
		return fmt.Errorf("%w: %.80q does not name a restore", ErrCheckpointName, restore)
	}
	if size == 0 {
		return fmt.Errorf("%s has no volumes", id)
	}
	if err := s.expireUploads(id, restoreExpiry); err != nil {
		return err
	}
	spare, err := s.spareBytes()
	if err != nil {
		return err
	}
	space, err := s.waitForRoom(ctx, min(size, spare))
	if err != nil {
		return err
	}
	defer space.release()
	dir := s.VolumesOf(id)
	part, err := receiveDisk(ctx, dir, r, most, space.room)
	if err != nil {
		return err
	}
	upload := filepath.Join(part, DiskFile)
	if most[diskPart] > 0 {
		upload, err = part, s.saveUploadNote(id, part, uploadNote{To: to})
	}
	if err == nil { // expireUploads compares with this clock, and the file system may have another
		err = os.Chtimes(upload, time.Time{}, s.Now())
	}
	if err == nil {
		err = os.Rename(upload, filepath.Join(dir, uploadPrefix+restore))
	}
	return errors.Join(err, os.RemoveAll(part), durable.SyncFolder(dir), durable.SyncFolder(filepath.Dir(dir)))
}

func (s *Store) saveUploadNote(id, upload string, note uploadNote) error {
	replica, err := s.host.FindReplica(id)
	if err != nil {
		return err
	}
	note.Owner = replica.Owner
	return errors.Join(s.noteOwner(id, replica.Owner), durable.SaveJSON(filepath.Join(upload, uploadFile), note))
}

// receiveDisk writes the parts that may have more than 0 bytes into a new folder below a VM's
// volumes, and returns that folder. RemovePartialCopies deletes it after a crash.
func receiveDisk(ctx context.Context, volumes string, r io.Reader, most [partCount]uint64, room uint64) (part string, err error) {
	dir := filepath.Join(volumes, checkpointsDir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	if part, err = os.MkdirTemp(dir, receivingPrefix+"*"); err != nil {
		return "", err
	}
	for _, p := range sendOrder {
		if most[p] == 0 {
			continue
		}
		path := filepath.Join(part, wholeFiles[p])
		disk, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err == nil {
			if err = blocks.Receive(ctx, disk, r, int64(most[p]), room); err == nil {
				err = durable.SyncFile(disk)
			}
			err = errors.Join(err, disk.Close())
		}
		if err != nil {
			if p == diskPart {
				err = fmt.Errorf("the replica's disk: %w", err)
			} else if errors.Is(err, blocks.ErrTooLarge) {
				err = fmt.Errorf("%w; larger volumes need room on the node and in the owner's quota, which also counts a standby's copy", err)
			}
			return "", errors.Join(err, os.RemoveAll(part))
		}
		_, used := diskSizes(path)
		room -= min(room, used)
	}
	return part, nil
}

// expireUploads deletes a VM's uploads that are older than age, unless they are needed.
func (s *Store) expireUploads(id string, age time.Duration) error {
	dir := s.VolumesOf(id)
	wanted, known := s.host.DesiredRestore(id)
	note, err := readRestoreNote(dir)
	if err != nil || !known {
		return err
	}
	entries, err := durable.ReadDirIfExists(dir)
	for _, e := range entries {
		isUpload, _ := filepath.Match(uploadPrefix+"*", e.Name()) // the pattern is valid
		if !isUpload || e.Name() == uploadPrefix+wanted || e.Name() == uploadPrefix+note.ID {
			continue
		}
		if info, statErr := e.Info(); statErr == nil && s.Now().Sub(info.ModTime()) >= age {
			s.log.Info("deleting the upload of a restore that was never signed", "instance", id, "file", e.Name())
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// removeUploads deletes all uploads in a folder of volumes. Their owner still has what was uploaded.
func removeUploads(dir string) error {
	entries, err := durable.ReadDirIfExists(dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), uploadPrefix) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}

// HasRestoreData reports whether ApplyRestore has the data that it needs.
func (s *Store) HasRestoreData(id, restore string) (bool, error) {
	dir := s.VolumesOf(id)
	if note, err := readRestoreNote(dir); err != nil || note.ID == restore {
		return err == nil, err
	}
	if _, err := os.Stat(filepath.Join(dir, uploadPrefix+restore)); !errors.Is(err, fs.ErrNotExist) {
		note, readErr := readUploadNote(filepath.Join(dir, uploadPrefix+restore))
		replica, findErr := s.host.FindReplica(id)
		err = cmp.Or(err, readErr, findErr)
		return err == nil && (note.To.Leaves == "" || note.To.Leaves != replica.DesiredPack), err
	}
	return s.inheritsFrom(id, restore)
}

// inheritsFrom reports whether a VM has the volumes of another, or is about to take them over.
func (s *Store) inheritsFrom(id, source string) (bool, error) {
	own, err := readVolumesNote(s.VolumesOf(id))
	if err != nil || own.From == source {
		return err == nil, err
	}
	from, note, err := s.findPendingTransfer(id)
	return from != "" && note.VM == source, err
}

// ApplyRestore puts the data of a restore into the disks of a stopped VM. Their previous content
// becomes a checkpoint. It only renames files, and can rerun after a crash.
func (s *Store) ApplyRestore(ctx context.Context, id, restore string) error {
	dir := s.VolumesOf(id)
	if err := s.finishRestore(ctx, id); err != nil || s.Restored(id) == restore {
		return err
	}
	_, err := os.Stat(filepath.Join(dir, uploadPrefix+restore))
	if errors.Is(err, fs.ErrNotExist) {
		err = s.takeOverVolumes(ctx, id)
		if has, readErr := s.inheritsFrom(id, restore); err == nil && !has { // the transfer was cancelled
			err = cmp.Or(readErr, ErrNoVolumes)
		}
	}
	last := s.Restored(id)
	if err == nil { // only the note has kept that restore from a second run
		err = s.dropBindings(id, func(b binding) bool { return b.Restore == last })
	}
	if err == nil {
		err = durable.SaveJSON(filepath.Join(dir, restoreFile), restoreNote{ID: restore, Unfinished: true})
	}
	if err != nil {
		return err
	}
	durable.CrashPoint("restore begun")
	return s.finishRestore(ctx, id)
}

// finishRestore does the rest of an unfinished restore, even if the owner no longer asks for it.
func (s *Store) finishRestore(ctx context.Context, id string) error {
	dir := s.VolumesOf(id)
	note, err := readRestoreNote(dir)
	if err != nil || !note.Unfinished {
		return err
	}
	unlock, err := s.lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	// An earlier request for a checkpoint must not undo this restore.
	if err := errors.Join(s.moveUploadIn(id, note.ID), s.moveKeptDiskIn(id, note.ID), s.endTransfer(id), s.RequestRestore(id, "")); err != nil {
		return err
	}
	if exists(filepath.Join(dir, DiskFile)) {
		if err := MarkData(dir); err != nil { // for the volumes of a deleted instance
			return err
		}
	}
	s.log.Info("volumes restored", "instance", id, "restore", note.ID)
	return durable.SaveJSON(filepath.Join(dir, restoreFile), restoreNote{ID: note.ID})
}

// moveUploadIn replaces a VM's parts with those that remain of an upload.
func (s *Store) moveUploadIn(id, restore string) error {
	upload, saved := filepath.Join(s.VolumesOf(id), uploadPrefix+restore), Checkpoint{Why: whyReplaced + "a backup", ReplacedBy: restore}
	info, err := os.Stat(upload)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case !info.IsDir():
		return s.replaceParts(id, partPaths{volumesPart: upload}, "", "", saved)
	}
	note, err := readUploadNote(upload)
	if err != nil {
		return err
	}
	if note.Checkpoint != "" {
		saved.Why = whyReplaced + note.Checkpoint
	}
	var next partPaths
	for p, name := range wholeFiles {
		if exists(filepath.Join(upload, name)) {
			next[p] = filepath.Join(upload, name)
		}
	}
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	run := ""
	if next[diskPart] != "" {
		if run, err = s.runDirOf(id, note.Owner, note.To); err != nil {
			return err
		}
	}
	if err := s.replaceParts(id, next, run, note.To.Pack, saved); err != nil {
		return err
	}
	return s.removeDirLocked(upload)
}
