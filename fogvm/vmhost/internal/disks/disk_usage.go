package disks

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// DiskUsage is the space used below a Manager's Dir, in bytes. It excludes the volumes of deleted
// instances: deleting an instance frees its space, and restoring it needs no more than it had.
type DiskUsage struct {
	// Retained is unavailable to VMs: requested checkpoints, and the volumes and checkpoints of VMs
	// that have left this host.
	Retained uint64
	// Reclaimable is deleted when a VM needs the space: set-aside disks and automatic checkpoints.
	Reclaimable uint64
	// Promised is the full size of one disk and of the volumes of each VM and standby. A set-aside disk counts
	// for its VM, because during a release the VM briefly has no other disk.
	Promised uint64
}

// MeasureDisk reads the sizes of the files below a Manager's Dir, which may be in use. A
// damaged checkpoint counts like any other.
func MeasureDisk(dir string) (DiskUsage, error) {
	var m diskMeter
	disks := map[string]uint64{} // the largest of each VM
	for _, run := range m.listDir(dir) {
		if id := filepath.Base(run); IDPattern.MatchString(id) {
			disks[id] = m.diskSize(run)
		}
	}
	for _, run := range m.listDir(filepath.Join(dir, asideDir)) {
		id, _, _ := strings.Cut(filepath.Base(run), "+")
		disks[id] = max(disks[id], m.diskSize(run))
		m.Reclaimable += m.sumAllocated(filepath.Join(run, DiskFile))
	}
	for _, copied := range m.listDir(filepath.Join(dir, copiesDir)) {
		if info, err := os.Stat(filepath.Join(copied, rootFile)); m.checkErr(err) {
			id := filepath.Base(copied)
			disks[id] = max(disks[id], uint64(info.Size()))
		}
	}
	for _, size := range disks {
		m.Promised += size
	}
	for _, volumes := range m.listDir(filepath.Join(dir, volumesDir)) {
		m.addVolumes(volumes)
	}
	return m.DiskUsage, m.err
}

// diskMeter sums sizes and collects errors. A file that disappears meanwhile counts as zero.
type diskMeter struct {
	DiskUsage
	err error
}

func (m *diskMeter) checkErr(err error) bool {
	if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) {
		m.err = errors.Join(m.err, err)
	}
	return err == nil
}

func (m *diskMeter) listDir(dir string) (paths []string) {
	if entries, err := os.ReadDir(dir); m.checkErr(err) {
		for _, e := range entries {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

func (m *diskMeter) diskSize(dir string) uint64 {
	if info, err := os.Stat(filepath.Join(dir, DiskFile)); m.checkErr(err) {
		return uint64(info.Size())
	}
	return 0
}

func (m *diskMeter) sumAllocated(paths ...string) (sum uint64) {
	for _, path := range paths {
		if n, err := allocatedBytes(path); m.checkErr(err) {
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
		m.Retained += m.sumAllocated(filepath.Join(dir, DiskFile))
	}
	for _, checkpoint := range m.listDir(filepath.Join(dir, checkpointsDir)) {
		used := m.sumAllocated(m.listDir(checkpoint)...)
		partial := !checkpointName.MatchString(filepath.Base(checkpoint))
		if c, err := readCheckpointNote(checkpoint); partial || err == nil && inUse && c.Auto != "" {
			m.Reclaimable += used
		} else {
			m.Retained += used
		}
	}
}
