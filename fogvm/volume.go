package fogvm

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"
)

// The disk with a VM's volumes is outside its run directory, in a folder named after the VM. It
// stays there when the VM gets another disk or leaves this host, because it may be the only copy.
// It is deleted AsideRetention after the owner deletes the instance.

const (
	volumesDir  = ".volumes"
	volumesFile = "volumes.json" // volumesNote
)

type volumesNote struct {
	VM      string    `json:"vm"`
	Owner   string    `json:"owner,omitempty"`  // as VM.OwnerKey
	Name    string    `json:"name,omitempty"`   // the VM's host name
	Pack    string    `json:"pack,omitempty"`   // as VM.Pack
	Left    time.Time `json:"left,omitzero"`    // when the VM left this host
	Deleted time.Time `json:"deleted,omitzero"` // when the instance was seen to be deleted
	// ReturnTo is the checkpoint to restore at the next start that the owner requests. Asked is the
	// time of the request, and Unlike the VM's startID at that time.
	ReturnTo string    `json:"return_to,omitempty"`
	Asked    time.Time `json:"asked,omitzero"`
	Unlike   string    `json:"unlike,omitempty"`
	// For is the VM that takes over these volumes at its next start.
	For string `json:"for,omitempty"`
	// From is the VM that had these volumes before.
	From string `json:"from,omitempty"`
}

// UnusedVolumes are volumes that no VM on this host uses.
type UnusedVolumes struct {
	VM    string    // its ID
	Owner string    // as VM.OwnerKey
	Name  string    // the VM's host name; empty: not known
	Pack  string    // the last VM.Pack that it ran; empty: unknown
	Bytes uint64    // the size of their disk
	Used  uint64    // bytes allocated on the host
	Since time.Time // when the VM left this host
	// Until is the latest time of their deletion. It is zero while the instance exists.
	Until time.Time
	Gone  bool // the instance was deleted
	Here  bool // the VM is here, and its pack has no volumes

	dir string
}

// volumeDir returns the volumes folder of the VM whose run directory is dir.
func volumeDir(dir string) string {
	return filepath.Join(filepath.Dir(dir), volumesDir, filepath.Base(dir))
}

// prepareVolumes prepares the folder for a VM's start, and returns the size of its existing disk.
func (m *Manager) prepareVolumes(vm VM, owner string) (size uint64, err error) {
	dir := m.volumesOf(vm.ID)
	if err := m.takeOverVolumes(vm.ID); err != nil {
		return 0, err
	}
	note, err := readVolumesNote(dir)
	if err != nil {
		return 0, err
	}
	if note.Owner != "" && owner != "" && note.Owner != owner {
		return 0, fmt.Errorf("the volumes of %s belong to another owner", vm.ID)
	}
	want := volumesNote{VM: vm.ID, Owner: cmp.Or(owner, note.Owner), Name: vm.Guest.Hostname, Pack: vm.Pack, From: note.From}
	if note.For == vm.ID {
		want.From = note.VM
	}
	switch {
	case note.ReturnTo == "":
	case note.Unlike == startID(vm): // a restart that the owner did not request
		want.ReturnTo, want.Asked, want.Unlike = note.ReturnTo, note.Asked, note.Unlike
	default:
		if err := m.restoreVolumes(dir, note); err != nil {
			return 0, err
		}
	}
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	if note != want {
		if err := saveVolumesNote(dir, want); err != nil {
			return 0, err
		}
	}
	info, err := os.Stat(filepath.Join(dir, diskFile))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("volumes: %w", err)
	}
	return uint64(info.Size()), nil
}

func (m *Manager) markVolumesLeft(id string) error {
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	dir := volumeDir(filepath.Join(m.cfg.Dir, id))
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	note, err := readVolumesNote(dir)
	if err != nil || !note.Left.IsZero() {
		return err
	}
	note.VM, note.Left = id, m.now()
	return saveVolumesNote(dir, note)
}

func readVolumesNote(dir string) (note volumesNote, err error) {
	err = readJSONFile(filepath.Join(dir, volumesFile), &note)
	if errors.Is(err, fs.ErrNotExist) {
		return note, nil
	}
	if err != nil {
		return note, fmt.Errorf("volumes: %w", err)
	}
	return note, nil
}

func saveVolumesNote(dir string, note volumesNote) error {
	err := os.MkdirAll(dir, 0o700)
	if err == nil {
		err = saveJSONFile(filepath.Join(dir, volumesFile), note)
	}
	if err == nil {
		err = syncFolder(filepath.Dir(dir))
	}
	if err != nil {
		return fmt.Errorf("volumes: %w", err)
	}
	return nil
}

// volumesHaveData reports whether a guest has left data there. An error counts as true.
func volumesHaveData(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, dataFile))
	return !errors.Is(err, fs.ErrNotExist)
}

// UnusedVolumes lists the unused volumes on this host, by VM. It reads the file system.
func (m *Manager) UnusedVolumes() []UnusedVolumes {
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	out, err := m.unusedVolumes()
	if err != nil {
		m.log.Error("cannot list unused volumes", "err", err)
	}
	for _, s := range m.List() { // VMs whose current pack has no volumes
		if !s.HasVolumes || s.Size.VolumeBytes > 0 || s.Size.DiskBytes == 0 {
			continue
		}
		v := UnusedVolumes{VM: s.ID, Here: true}
		v.Bytes, v.Used = diskSizes(filepath.Join(m.volumesOf(s.ID), diskFile))
		out = append(out, v)
	}
	return out
}

func (m *Manager) unusedVolumes() ([]UnusedVolumes, error) {
	root := filepath.Join(m.cfg.Dir, volumesDir)
	entries, err := readDirIfExists(root)
	if err != nil {
		return nil, fmt.Errorf("volumes: %w", err)
	}
	var out []UnusedVolumes
	var errs []error
	for _, e := range entries {
		if _, err := m.findWorker(e.Name()); err == nil || !e.IsDir() {
			continue // its VM is here
		}
		v := UnusedVolumes{VM: e.Name(), dir: filepath.Join(root, e.Name())}
		note, err := readVolumesNote(v.dir)
		if err != nil {
			errs = append(errs, err) // the owner is unknown, so keep them
			continue
		}
		v.Owner, v.Since, v.Name, v.Pack = note.Owner, note.Left, note.Name, note.Pack
		if note.For != "" && !m.isDiscarded(note.For, note.Owner) {
			continue // another VM is about to take them over
		}
		if !note.Deleted.IsZero() {
			v.Until = note.Deleted.Add(AsideRetention)
		}
		v.Gone = !note.Deleted.IsZero() || m.isDiscarded(v.VM, v.Owner)
		v.Bytes, v.Used = diskSizes(filepath.Join(v.dir, diskFile))
		out = append(out, v)
	}
	return out, errors.Join(errs...)
}

// tidyVolumes deletes the expired volumes of deleted instances. If the host's disk is nearly full,
// it deletes them earlier, oldest first.
func (m *Manager) tidyVolumes() error {
	all, err := m.unusedVolumes()
	errs := []error{err}
	var sum uint64
	var gone []UnusedVolumes
	for _, v := range all {
		if !m.isDiscarded(v.VM, v.Owner) {
			continue
		}
		if v.Until.IsZero() {
			note, err := readVolumesNote(v.dir)
			if err == nil {
				note.Deleted = m.now()
				err = saveVolumesNote(v.dir, note)
			}
			if err != nil && !isDiskFull(err) { // on a full disk, go on and free their space
				errs = append(errs, err)
				continue
			}
			m.log.Info("keeping the volumes of a deleted instance until they expire", "instance", v.VM, "days", int(AsideRetention.Hours()/24))
			v.Until = note.Deleted.Add(AsideRetention)
		}
		sum += v.Used
		gone = append(gone, v)
	}
	slices.SortFunc(gone, func(a, b UnusedVolumes) int { return a.Until.Compare(b.Until) })
	for _, v := range gone {
		why := "they have expired"
		if m.now().Before(v.Until) {
			free, err := m.free()
			if err != nil {
				return errors.Join(append(errs, err)...)
			}
			if free >= (free+sum)/asideReserve {
				continue
			}
			why = "the host's disk is nearly full"
		}
		sum -= v.Used
		m.log.Info("deleting the volumes of a deleted instance", "instance", v.VM, "since", v.Since, "why", why)
		errs = append(errs, m.removeDirLocked(v.dir))
	}
	return errors.Join(errs...)
}
