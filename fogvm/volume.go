package fogvm

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// The disk that has a VM's volumes lies beside the run directories, in a folder that is
// named for the VM. So it stays where it is when another disk is wanted, and when the VM
// leaves this host: it may be the only copy. It is deleted once its owner has deleted the
// instance, and then after AsideTime.

const (
	volumesDir  = ".volumes"
	volumesFile = "volumes.json" // volumesNote
)

// volumesNote says whose volumes are in a folder, and since when nobody uses them.
type volumesNote struct {
	VM      string    `json:"vm"`
	Owner   string    `json:"owner,omitempty"`  // as VM.OwnerKey
	Name    string    `json:"name,omitempty"`   // the VM's host name
	Pack    string    `json:"pack,omitempty"`   // as VM.Pack
	Left    time.Time `json:"left,omitzero"`    // when the VM left this host
	Deleted time.Time `json:"deleted,omitzero"` // when the instance was seen to be deleted
	// ReturnTo is the checkpoint that the VM is to find in its volumes at the next start that
	// its owner wants, Asked is since when, and Unlike the wish of then, see wishOf.
	ReturnTo string    `json:"return_to,omitempty"`
	Asked    time.Time `json:"asked,omitzero"`
	Unlike   string    `json:"unlike,omitempty"`
	// For is the VM that is to have these volumes from its next start on.
	For string `json:"for,omitempty"`
	// From is the VM that had these volumes before.
	From string `json:"from,omitempty"`
}

// UnusedVolumes are volumes that no VM on this host uses.
type UnusedVolumes struct {
	VM    string    // its ID
	Owner string    // as VM.OwnerKey
	Name  string    // the VM's host name; empty: not known
	Pack  string    // what it ran, as VM.Pack; empty: not known
	Bytes uint64    // the size of their disk
	Used  uint64    // what it takes of the host's disk
	Since time.Time // when the VM left this host
	// Until is when they are deleted at the latest; zero: not before the instance is.
	Until time.Time
	Gone  bool // the instance was deleted
	Here  bool // the VM is here, and its pack has no volumes

	dir string
}

// volumeDir is where the volumes are of the VM whose run directory is dir.
func volumeDir(dir string) string {
	return filepath.Join(filepath.Dir(dir), volumesDir, filepath.Base(dir))
}

// takeVolumes prepares the folder for a VM that is about to start, and returns the size
// of the disk that is there.
func (m *Manager) takeVolumes(vm VM, owner string) (size uint64, err error) {
	dir := m.volumesOf(vm.ID)
	if err := m.takeOver(vm.ID); err != nil {
		return 0, err
	}
	note, err := readVolumesNote(dir)
	if err != nil {
		return 0, err
	}
	if note.Owner != "" && owner != "" && note.Owner != owner {
		return 0, fmt.Errorf("the volumes of %s are another owner's", vm.ID)
	}
	want := volumesNote{VM: vm.ID, Owner: orElse(owner, note.Owner), Name: vm.Guest.Hostname, Pack: vm.Pack, From: note.From}
	if note.For == vm.ID {
		want.From = note.VM
	}
	switch {
	case note.ReturnTo == "":
	case note.Unlike == wishOf(vm): // the machine starts again by itself
		want.ReturnTo, want.Asked, want.Unlike = note.ReturnTo, note.Asked, note.Unlike
	default:
		if err := m.returnTo(dir, note); err != nil {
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

// leaveVolumes notes that a VM left this host, if it has volumes here.
func (m *Manager) leaveVolumes(id string) error {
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

// holdsVolumes says whether a guest has left something in volumes. What an error hides
// counts.
func holdsVolumes(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, dataFile))
	return !errors.Is(err, fs.ErrNotExist)
}

// UnusedVolumes lists them by VM. It reads the disk.
func (m *Manager) UnusedVolumes() []UnusedVolumes {
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	out, err := m.unusedVolumes()
	if err != nil {
		m.log.Error("unused volumes", "error", err)
	}
	for _, s := range m.List() { // whose present pack has none
		if !s.HasVolumes || s.Size.VolumeBytes > 0 || s.Size.DiskBytes == 0 {
			continue
		}
		v := UnusedVolumes{VM: s.ID, Here: true}
		var st unix.Stat_t
		if unix.Stat(filepath.Join(m.volumesOf(s.ID), diskFile), &st) == nil {
			v.Bytes, v.Used = uint64(st.Size), uint64(st.Blocks)*512
		}
		out = append(out, v)
	}
	return out
}

func (m *Manager) unusedVolumes() ([]UnusedVolumes, error) {
	root := filepath.Join(m.cfg.Dir, volumesDir)
	entries, err := os.ReadDir(root)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("volumes: %w", err)
	}
	var out []UnusedVolumes
	var errs []error
	for _, e := range entries {
		if _, err := m.find(e.Name()); err == nil || !e.IsDir() {
			continue // its VM is here
		}
		v := UnusedVolumes{VM: e.Name(), dir: filepath.Join(root, e.Name())}
		note, err := readVolumesNote(v.dir)
		if err != nil {
			errs = append(errs, err) // whose it is, is not known: it stays
			continue
		}
		v.Owner, v.Since, v.Name, v.Pack = note.Owner, note.Left, note.Name, note.Pack
		if note.For != "" && !m.discarded(note.For, note.Owner) {
			continue // another VM is about to have them
		}
		if !note.Deleted.IsZero() {
			v.Until = note.Deleted.Add(AsideTime)
		}
		v.Gone = !note.Deleted.IsZero() || m.discarded(v.VM, v.Owner)
		var st unix.Stat_t
		if unix.Stat(filepath.Join(v.dir, diskFile), &st) == nil {
			v.Bytes, v.Used = uint64(st.Size), uint64(st.Blocks)*512
		}
		out = append(out, v)
	}
	return out, errors.Join(errs...)
}

// tidyVolumes deletes volumes whose instance was deleted when their time has come, or
// earlier when the host's disk is nearly full, the oldest first.
func (m *Manager) tidyVolumes() error {
	all, err := m.unusedVolumes()
	errs := []error{err}
	var sum uint64
	var gone []UnusedVolumes
	for _, v := range all {
		if !m.discarded(v.VM, v.Owner) {
			continue
		}
		if v.Until.IsZero() {
			note, err := readVolumesNote(v.dir)
			if err == nil {
				note.Deleted = m.now()
				err = saveVolumesNote(v.dir, note)
			}
			if err != nil && !diskFull(err) { // a full disk needs their room most
				errs = append(errs, err)
				continue
			}
			m.log.Info("volumes of a deleted instance are kept for a while", "instance", v.VM, "days", int(AsideTime.Hours()/24))
			v.Until = note.Deleted.Add(AsideTime)
		}
		sum += v.Used
		gone = append(gone, v)
	}
	slices.SortFunc(gone, func(a, b UnusedVolumes) int { return a.Until.Compare(b.Until) })
	for _, v := range gone {
		why := "their time is over"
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
		m.log.Info("volumes of a deleted instance are deleted", "instance", v.VM, "since", v.Since, "why", why)
		errs = append(errs, m.removeNow(v.dir))
	}
	return errors.Join(errs...)
}
