package disks

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/formthefog/formation/internal/durable"
)

// DiskTarget says which disk of a VM a restore replaces. The zero value means none.
type DiskTarget struct {
	Incarnation string `json:"incarnation"`
	Pack        string `json:"pack"` // the VM.Pack that will run on the restored disk
	// Leaves is the VM's present pack, if an upload brings another. The VM keeps its data for as long
	// as it is to run that pack.
	Leaves string `json:"leaves,omitempty"`
}

const whyReplaced = "saved before a restore from "

// replaceParts renames files over the parts of a stopped VM. The previous content of those parts
// becomes the checkpoint saved. run is the run directory that gets the disk, which then belongs to pack.
// The caller has the replica's lock, and repeats the call after a crash.
func (s *Store) replaceParts(id string, next partPaths, run, pack string, saved Checkpoint) error {
	dirs := [partCount]string{s.VolumesOf(id), run}
	var present partPaths
	for p, path := range next {
		if path != "" {
			present[p] = filepath.Join(dirs[p], DiskFile)
		}
		if path != "" && s.HasCopy(id) {
			if err := growToSizeOf(present[p], path); err != nil {
				return err
			}
		}
	}
	saved.VM = id
	var was definition
	hasDefinition := next[diskPart] != "" && exists(filepath.Join(run, DefinitionFile))
	if hasDefinition {
		if err := durable.ReadJSON(filepath.Join(run, DefinitionFile), &was); err != nil {
			return err
		}
		saved.Pack = was.VM.Pack
	}
	if err := s.moveToCheckpoint(present, s.VolumesOf(id), saved); err != nil {
		return err
	}
	durable.CrashPoint("saved the current volumes as a checkpoint")
	if hasDefinition { // the state describes the previous disk
		if err := errors.Join(changeDefinition(run, "pack", pack), removeFile(filepath.Join(run, StateFile))); err != nil {
			return err
		}
	}
	for p, path := range next {
		if path == "" {
			continue
		}
		// MarkData keeps the replica here even if its app never starts.
		if err := errors.Join(MarkData(dirs[p]), os.Rename(path, present[p]), durable.SyncFolder(dirs[p])); err != nil {
			return err
		}
		durable.CrashPoint("restored data in place")
	}
	return nil
}

// growToSizeOf keeps a disk from shrinking when the file next replaces it. A copy would count such a disk as damaged.
func growToSizeOf(present, next string) error {
	old, err := os.Stat(present)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	if info, err := os.Stat(next); err != nil || info.Size() >= old.Size() {
		return err
	}
	return GrowDisk(next, uint64(old.Size()))
}

// changeDefinition sets a field of the VM in a run directory's definition, and keeps the others.
func changeDefinition(run, key, value string) (err error) {
	path := filepath.Join(run, DefinitionFile)
	var spec, vm map[string]json.RawMessage
	if err := durable.ReadJSON(path, &spec); err != nil {
		return err
	}
	if err := json.Unmarshal(spec["vm"], &vm); err != nil || vm == nil {
		return errors.Join(fmt.Errorf("%s defines no VM", path), err)
	}
	if vm[key], err = json.Marshal(value); err != nil {
		return err
	}
	if spec["vm"], err = json.Marshal(vm); err != nil {
		return err
	}
	return durable.SaveJSON(path, spec)
}

// moveToCheckpoint moves those of the files that exist into a new checkpoint below the folder to.
func (s *Store) moveToCheckpoint(present partPaths, to string, c Checkpoint) error {
	for p, path := range present {
		if path != "" && !exists(path) {
			present[p] = ""
		}
	}
	if present == (partPaths{}) {
		return nil
	}
	c.Made = s.Now().UTC()
	var kept string // a valid checkpoint once it contains a part
	// An earlier restore in the same second must keep its checkpoint.
	for at := c.Made; ; at = at.Add(time.Second) {
		c.Name = beforePrefix + at.Format("20060102-150405")
		kept = filepath.Join(to, checkpointsDir, c.Name)
		if _, err := os.Lstat(kept); errors.Is(err, os.ErrNotExist) {
			break
		} else if err != nil {
			return err
		}
	}
	err := errors.Join(os.MkdirAll(kept, 0o700), durable.SaveJSON(filepath.Join(kept, checkpointFile), c))
	if err == nil {
		err = durable.SyncFolder(filepath.Dir(kept))
	}
	for p, path := range present {
		if err == nil && path != "" {
			err = os.Rename(path, filepath.Join(kept, wholeFiles[p]))
		}
	}
	if err != nil {
		return errors.Join(err, removeEmptyCheckpoints(to))
	}
	if err := durable.SyncFolder(kept); err != nil {
		return err
	}
	return saveNewNote(kept, checkpointNote{Checkpoint: c})
}

// runDirOf returns the run directory of one of a VM's disks. Unless the VM has that disk now, the
// directory is among those that are set aside, where the VM's start finds it. It needs asideMu.
func (s *Store) runDirOf(id, owner string, to DiskTarget) (string, error) {
	var spec definition
	run := filepath.Join(s.dir, id)
	if err := durable.ReadJSON(filepath.Join(run, DefinitionFile), &spec); err == nil && spec.VM.Incarnation == to.Incarnation {
		return run, nil
	} else if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	run = s.asidePath(id, to.Incarnation)
	note := asideNote{Since: s.Now(), Why: "it was restored from a backup", Owner: owner, Restored: true}
	err := errors.Join(os.MkdirAll(run, 0o700), durable.SaveJSON(filepath.Join(run, asideFile), note))
	if err == nil && !exists(filepath.Join(run, DefinitionFile)) {
		spec.VM.ID, spec.VM.Incarnation, spec.VM.Pack = id, to.Incarnation, to.Pack
		err = durable.SaveJSON(filepath.Join(run, DefinitionFile), spec)
	}
	return run, errors.Join(err, durable.SyncFolder(filepath.Dir(run)), durable.SyncFolder(s.dir))
}
