package disks

import (
	"cmp"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/formthefog/formation/internal/durable"
)

// Storage is the space that the files of one replica take on this host, in allocated bytes.
type Storage struct {
	VM    string // its ID
	Owner string // as VM.OwnerKey; empty: unknown
	Name  string // the VM's host name; empty: unknown

	InUse    uint64 // the disk and the volumes of a VM on this host, whether it runs or not
	Reserved uint64 // the full size of those
	Standby  uint64 // a standby's copy
	Retained uint64 // checkpoints, set-aside disks, and the volumes of a VM that has left
}

// MeasureStorage reads the sizes of the files below a Manager's Dir, which may be in use. After an
// error, it still returns what it could read.
func MeasureStorage(dir string) ([]Storage, error) {
	m := storageMeter{all: map[string]*Storage{}, seen: map[uint64]bool{}}
	hasRunDir := map[string]bool{}
	for _, run := range m.listDir(dir) {
		if name := filepath.Base(run); IDPattern.MatchString(name) {
			var spec struct {
				VM struct {
					Owner string `json:"owner_key"`
				} `json:"vm"`
			}
			m.checkErr(durable.ReadJSON(filepath.Join(run, DefinitionFile), &spec))
			s := m.storageOf(idOfRunDir(name), spec.VM.Owner)
			m.addDiskInUse(s, run)
			hasRunDir[s.VM] = true
		}
	}
	for _, volumes := range m.listDir(filepath.Join(dir, volumesDir)) {
		note, err := readVolumesNote(volumes)
		m.checkErr(err)
		s := m.storageOf(filepath.Base(volumes), note.Owner)
		switch s.Name = note.Name; {
		case isStandby(volumes) && note.Left.IsZero() && note.Deleted.IsZero():
			s.Standby += m.sumNew(filepath.Join(volumes, DiskFile)) + m.sumTree(copyDir(filepath.Join(dir, s.VM)))
		case hasRunDir[s.VM]:
			m.addDiskInUse(s, volumes)
		default:
			s.Retained += m.sumNew(filepath.Join(volumes, DiskFile))
		}
		s.Retained += m.sumNew(filepath.Join(volumes, rootFile)) + m.sumTree(filepath.Join(volumes, checkpointsDir))
	}
	for _, copied := range m.listDir(filepath.Join(dir, copiesDir)) { // a former holder's parked disk
		note, err := loadCopyNote(filepath.Join(dir, filepath.Base(copied)))
		m.checkErr(err)
		m.storageOf(filepath.Base(copied), note.Owner).Retained += m.sumNew(filepath.Join(copied, rootFile))
	}
	for _, run := range m.listDir(filepath.Join(dir, asideDir)) {
		var note asideNote
		m.checkErr(durable.ReadJSON(filepath.Join(run, asideFile), &note))
		id, _, _ := strings.Cut(filepath.Base(run), "+")
		m.storageOf(id, note.Owner).Retained += m.sumNew(filepath.Join(run, DiskFile))
	}
	var out []Storage
	for _, id := range slices.Sorted(maps.Keys(m.all)) {
		if s := m.all[id]; IDPattern.MatchString(id) && s.InUse+s.Reserved+s.Standby+s.Retained > 0 {
			out = append(out, *s)
		}
	}
	return out, m.err
}

type storageMeter struct {
	diskMeter
	all  map[string]*Storage // by VM
	seen map[uint64]bool     // inodes, because a disk may have two names
}

func (m *storageMeter) storageOf(id, owner string) *Storage {
	if m.all[id] == nil {
		m.all[id] = &Storage{VM: id}
	}
	s := m.all[id]
	s.Owner = cmp.Or(s.Owner, owner)
	return s
}

func (m *storageMeter) addDiskInUse(s *Storage, dir string) {
	s.InUse += m.sumNew(filepath.Join(dir, DiskFile))
	s.Reserved += m.diskSize(dir)
}

// sumNew returns the allocated bytes of a file, unless they were counted before.
func (m *storageMeter) sumNew(path string) uint64 {
	info, err := os.Lstat(path)
	if !m.checkErr(err) {
		return 0
	}
	st := info.Sys().(*syscall.Stat_t)
	if m.seen[st.Ino] {
		return 0
	}
	m.seen[st.Ino] = true
	return uint64(st.Blocks) * 512
}

func (m *storageMeter) sumTree(dir string) (sum uint64) {
	m.checkErr(filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if m.checkErr(err) && !e.IsDir() {
			sum += m.sumNew(path)
		}
		return nil
	}))
	return sum
}
