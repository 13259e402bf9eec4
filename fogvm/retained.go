package fogvm

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// DiskUsage is what lies below a Manager's Dir, in bytes. Volumes of deleted instances are not
// part of it: deleting an instance makes room, and restoring it needs no more than it had.
type DiskUsage struct {
	// Retained is what no VM can have: checkpoints that were asked for, and volumes whose VM
	// is not here, with all their checkpoints.
	Retained uint64
	// Reclaimable is deleted once a VM needs the room: disks that are set aside, and
	// automatic checkpoints.
	Reclaimable uint64
	// Promised is the full size of one disk and of the volumes of each VM. A disk that is set
	// aside stands for its VM, which has no other for a moment of each release.
	Promised uint64
}

// Retained is DiskUsage.Retained of a Manager's Dir.
func Retained(dir string) (sum uint64, err error) {
	u, err := MeasureDisk(dir)
	return u.Retained, err
}

// MeasureDisk reads the sizes of the files below a Manager's Dir, which may be in use. A
// damaged checkpoint counts like any other.
func MeasureDisk(dir string) (DiskUsage, error) {
	var m diskMeter
	disks := map[string]uint64{} // the largest of each VM
	for _, run := range m.list(dir) {
		if id := filepath.Base(run); idPattern.MatchString(id) {
			disks[id] = m.diskSize(run)
		}
	}
	for _, run := range m.list(filepath.Join(dir, asideDir)) {
		id, _, _ := strings.Cut(filepath.Base(run), "+")
		disks[id] = max(disks[id], m.diskSize(run))
		m.Reclaimable += m.used(filepath.Join(run, diskFile))
	}
	for _, size := range disks {
		m.Promised += size
	}
	for _, volumes := range m.list(filepath.Join(dir, volumesDir)) {
		m.addVolumes(volumes)
	}
	return m.DiskUsage, m.err
}

// diskMeter sums sizes and collects errors. A file that goes away meanwhile takes no room.
type diskMeter struct {
	DiskUsage
	err error
}

func (m *diskMeter) ok(err error) bool {
	if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) {
		m.err = errors.Join(m.err, err)
	}
	return err == nil
}

func (m *diskMeter) list(dir string) (paths []string) {
	if entries, err := os.ReadDir(dir); m.ok(err) {
		for _, e := range entries {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

func (m *diskMeter) diskSize(dir string) uint64 {
	if info, err := os.Stat(filepath.Join(dir, diskFile)); m.ok(err) {
		return uint64(info.Size())
	}
	return 0
}

func (m *diskMeter) used(paths ...string) (sum uint64) {
	for _, path := range paths {
		if n, err := diskUse(path); m.ok(err) {
			sum += n
		}
	}
	return sum
}

func (m *diskMeter) addVolumes(dir string) {
	note, err := readVolumesNote(dir)
	inUse := err == nil && note.Left.IsZero() // without its note a folder is never deleted
	switch {
	case !note.Deleted.IsZero():
		return
	case inUse:
		m.Promised += m.diskSize(dir)
	default:
		m.Retained += m.used(filepath.Join(dir, diskFile))
	}
	for _, checkpoint := range m.list(filepath.Join(dir, checkpointsDir)) {
		used := m.used(m.list(checkpoint)...)
		partial := !checkpointName.MatchString(filepath.Base(checkpoint))
		if c, err := readCheckpointNote(checkpoint); partial || err == nil && inUse && c.Auto != "" {
			m.Reclaimable += used
		} else {
			m.Retained += used
		}
	}
}
