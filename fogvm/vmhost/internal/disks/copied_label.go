package disks

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/durable"
)

// label is what a VM's notes say about its disks. It travels with their content, so that a standby
// can write the same notes when it takes over.
type label struct {
	// VM is a part of the run directory's definition. It is zero if there is no root disk.
	VM struct {
		ID          string `json:"id"`
		Incarnation string `json:"incarnation"`
		Owner       string `json:"owner_key,omitempty"`
		Pack        string `json:"pack,omitempty"`
		VCPU        int    `json:"vcpu"`
		MemoryBytes uint64 `json:"memory_bytes"`
		DiskBytes   uint64 `json:"disk_bytes"`
		VolumeBytes uint64 `json:"volume_bytes,omitempty"`
		Restart     uint64 `json:"restart,omitempty"` // only with SwitchedOff
		Guest       struct {
			Hostname string `json:"hostname"`
		} `json:"guest,omitzero"`
	} `json:"vm,omitzero"`
	HasData bool `json:"has_data,omitempty"`
	// IsBlank means that the guest has last reported codes.WrittenNothing.
	IsBlank bool `json:"blank,omitempty"`
	// SwitchedOff keeps a VM off on its next node, if its guest has powered it off.
	SwitchedOff ending `json:"switched_off,omitzero"`

	// Aside names the disks that the VM's holder has set aside, and that no other node has.
	Aside []string `json:"aside,omitempty"`

	VolumesExist bool   `json:"volumes_exist,omitempty"`
	HasVolumes   bool   `json:"has_volumes,omitempty"`
	Restored     string `json:"restored,omitempty"`
	// These are as in volumesNote.
	Name    string `json:"name,omitempty"`
	Pack    string `json:"pack,omitempty"`
	From    string `json:"from,omitempty"`
	Secrets string `json:"secrets,omitempty"`
	Birth   string `json:"birth,omitempty"`
}

// ending is the part of a run directory's StateFile that tells why the VM does not run.
type ending struct {
	Why    codes.Why `json:"why"`
	Reason string    `json:"reason"`
}

// LabelOf returns the label for the disks of the VM whose run directory is run. It changes only when
// the facts in it do.
func LabelOf(run string) ([]byte, error) { return labelOf(run, false) }

// labelOf believes a VM that has ended only if its guest has had the last word.
func labelOf(run string, hasEnded bool) ([]byte, error) {
	var l label
	if exists(filepath.Join(run, DiskFile)) {
		if err := durable.ReadJSONIfExists(filepath.Join(run, DefinitionFile), &l); err != nil {
			return nil, err
		}
		l.HasData = HasData(run)
		// The state is not synced. If a power cut has damaged it, the VM starts on this node too.
		var state struct {
			ending
			Written       codes.Written `json:"written"`
			HasWrittenAll bool          `json:"has_written_all"`
		}
		err := durable.ReadJSON(filepath.Join(run, StateFile), &state)
		l.SwitchedOff = state.ending
		if err != nil || state.Why.Code != codes.SwitchedOff {
			l.SwitchedOff, l.VM.Restart = ending{}, 0
		}
		l.IsBlank = err == nil && state.Written == codes.WrittenNothing && (state.HasWrittenAll || !hasEnded)
		if l.Aside, err = namesSetAside(run); err != nil {
			return nil, err
		}
	}
	volumes := VolumeDir(run)
	note, err := readVolumesNote(volumes)
	restore, restoreErr := readRestoreNote(volumes)
	if err := errors.Join(err, restoreErr); err != nil {
		return nil, err
	}
	if !restore.Unfinished {
		l.Restored = restore.ID
	}
	l.VolumesExist, l.HasVolumes = exists(filepath.Join(volumes, DiskFile)), HasData(volumes)
	l.Name, l.Pack, l.From, l.Secrets, l.Birth = note.Name, note.Pack, note.From, note.Secrets, note.Birth
	return json.Marshal(l)
}

// storedLabel returns the label of the copy's last commit, or disklog.ErrNoCopy.
func storedLabel(run string) (label, error) {
	data, err := disklog.StoredLabel(nil, logFiles(run).Dir)
	if err != nil {
		return label{}, err
	}
	return decodeLabel(data)
}

func decodeLabel(data []byte) (l label, err error) {
	if len(data) == 0 {
		return l, disklog.ErrNoCopy
	}
	if err := json.Unmarshal(data, &l); err != nil {
		return l, fmt.Errorf("the label of the copy: %w", err)
	}
	return l, nil
}

// unpark writes the notes and the run directory that the label describes.
func (s *Store) unpark(id string, note copyNote) (copyNote, error) {
	run, volumes := s.runDir(id), s.VolumesOf(id)
	l, err := decodeLabel(note.Label)
	if note.Label == nil || isStandby(volumes) {
		l, err = storedLabel(run)
	}
	if errors.Is(err, disklog.ErrNoCopy) {
		err = errors.New("this node's copy of the data is incomplete, so the VM does not start on it")
	}
	if err == nil {
		err = s.clearRunDir(id, note.Owner)
	}
	if size, _ := diskSizes(rootLink(run)); err == nil && size > 0 {
		err = s.makeRunDir(id, note.Owner, l)
	} else if err == nil && l.VM.DiskBytes > 0 {
		err = fmt.Errorf("its disk %s", isLost)
	}
	if size, _ := diskSizes(s.pathOf(id, volumesPart)); err == nil && size == 0 {
		err = removeFile(s.pathOf(id, volumesPart))
	}
	if err == nil && isStandby(volumes) {
		err = errors.Join(s.noteLabel(id, l), setDataMark(volumes, l.HasVolumes), durable.SaveJSON(filepath.Join(volumes, restoreFile), restoreNote{ID: l.Restored}))
	}
	if err == nil && note.Label != nil && isStandby(volumes) {
		note.Label = nil // it would count again without the mark
		err = saveCopyNote(run, note)
	}
	if err == nil {
		err = removeFile(filepath.Join(volumes, standbyFile))
	}
	if err == nil && l.VM.DiskBytes == 0 && !exists(run) {
		err = removeFile(rootLink(run)) // it is empty
	}
	if err != nil {
		return note, err
	}
	note = copyNote{Owner: note.Owner, RootLent: !exists(run)}
	return note, saveCopyNote(run, note)
}

func (s *Store) makeRunDir(id, owner string, l label) error {
	// A later rollback must not find an older disk of the same name.
	if err := s.RenameOutdated(func(d AsideDisk) bool { return d.VM == id && d.Incarnation == l.VM.Incarnation }); err != nil {
		return err
	}
	run := s.runDir(id)
	l.VM.ID, l.VM.Owner = id, cmp.Or(owner, l.VM.Owner)
	if err := errors.Join(os.MkdirAll(run, 0o700), durable.SyncFolder(s.dir)); err != nil {
		return err
	}
	if err := errors.Join(durable.SaveJSON(filepath.Join(run, DefinitionFile), label{VM: l.VM}), setDataMark(run, l.HasData)); err != nil {
		return err
	}
	if len(l.Aside) > 0 {
		if err := durable.SaveJSON(filepath.Join(run, elsewhereFile), l.Aside); err != nil {
			return err
		}
	}
	if l.SwitchedOff != (ending{}) {
		if err := durable.SaveJSON(filepath.Join(run, StateFile), l.SwitchedOff); err != nil {
			return err
		}
	}
	return linkFile(rootLink(run), filepath.Join(run, DiskFile))
}

func setDataMark(dir string, hasData bool) error {
	if hasData {
		return MarkData(dir)
	}
	return removeFile(filepath.Join(dir, dataFile))
}

func (s *Store) noteLabel(id string, l label) error {
	return s.changeVolumesNote(id, func(n *volumesNote) {
		n.Name, n.Pack, n.From, n.Secrets, n.Birth = l.Name, l.Pack, l.From, l.Secrets, l.Birth
		n.NoVolumes, n.Left = !l.VolumesExist, time.Time{}
	})
}

// keepParkedData keeps a deleted instance's disk and what the label says about its volumes, which outlive their copy's
// folder. It deletes a standby's volumes that never arrived completely.
func (s *Store) keepParkedData(id string, note copyNote) error {
	if !isStandby(s.VolumesOf(id)) {
		l, err := decodeLabel(note.Label)
		if err != nil { // the run directory was lost
			l, _ = storedLabel(s.runDir(id))
			l.HasData, l.IsBlank, l.VM.Owner = true, false, note.Owner
		}
		return s.keepParkedDisk(id, l)
	}
	files := logFiles(s.runDir(id))
	files.MayChange[0] = true     // the volumes must not depend on the disk
	c, err := disklog.Open(files) // applies the last commit, if a crash has interrupted that
	if errors.Is(err, disklog.ErrNoCopy) {
		return s.MarkVolumesLeft(id)
	} else if err != nil {
		return err
	}
	state := c.State()
	if err := c.Close(); err != nil {
		return err
	}
	if state.Unapplied {
		return fmt.Errorf("apply the last writes to the volumes of %s: %w", id, syscall.ENOSPC)
	}
	l, err := decodeLabel(state.Label)
	if !state.Whole || err != nil {
		return errors.Join(removeFile(s.pathOf(id, volumesPart)), s.noteLabel(id, label{}), s.MarkVolumesLeft(id))
	}
	return errors.Join(s.noteLabel(id, l), s.keepParkedDisk(id, l), s.MarkVolumesLeft(id))
}

// GiveUpStandby makes way for a restore on a node that is left with a standby's copy. A whole copy becomes ordinary
// disks. The volumes of any other become a checkpoint, so that no VM starts on them.
func (s *Store) GiveUpStandby(ctx context.Context, id string) error {
	if whole, err := isWholeCopy(s.runDir(id)); err != nil {
		return err
	} else if whole {
		return s.EndCopy(id, true)
	}
	unlock, err := s.lock(ctx, id)
	if err != nil {
		return err
	}
	defer unlock()
	dir := s.VolumesOf(id)
	if s.VolumeBytes(id) > 0 {
		saved := Checkpoint{VM: id, Why: "an incomplete copy, which may be unusable"}
		if err := s.moveToCheckpoint(partPaths{volumesPart: s.pathOf(id, volumesPart)}, dir, saved); err != nil {
			return err
		}
	}
	if err := s.removeCopyDir(id); err != nil {
		return err
	}
	for _, name := range []string{DiskFile, dataFile, restoreFile, standbyFile} { // after a crash, the last one causes a rerun
		if err := removeFile(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

func isWholeCopy(run string) (bool, error) {
	if !exists(logFiles(run).Dir) {
		return false, nil
	}
	c, err := disklog.Open(logFiles(run))
	if errors.Is(err, disklog.ErrNoCopy) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	state := c.State()
	return state.Whole && !state.Unapplied, c.Close()
}
