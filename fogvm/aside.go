package fogvm

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/wakeup"
)

// A disk with data is not deleted when its VM gets another disk or leaves this host. Instead, its
// whole run directory is renamed into asideDir, on the same file system. The disk and its
// definition are therefore always together, in exactly one place. Another rename brings them back.

const (
	asideDir    = ".aside"
	asideFile   = "aside.json" // asideNote, in a run directory that was set aside
	dataFile    = "data"       // marks a disk that has data; see diskHasData
	trashPrefix = ".gone-"     // of folders that are being deleted
)

// leftNode is the reason for setting a disk aside when Sync no longer lists its VM.
const leftNode = "its replica left this node"

const (
	// AsideRetention is how long a disk that was set aside is kept.
	AsideRetention = 7 * 24 * time.Hour
	// asideReserve: disks that were set aside are deleted early when less than 1/asideReserve is
	// free of the space that would be free without them. See sortForEviction for the order.
	asideReserve  = 10
	asideInterval = time.Minute
)

// AsideDisk is a set-aside disk. Sync restores it for a VM with the same ID and Incarnation.
type AsideDisk struct {
	VM          string    `json:"vm"` // its ID
	Incarnation string    `json:"incarnation"`
	Owner       string    `json:"owner,omitempty"` // as VM.OwnerKey
	Pack        string    `json:"pack,omitempty"`  // the last VM.Pack that it ran
	Bytes       uint64    `json:"bytes"`           // its size
	Used        uint64    `json:"used"`            // bytes allocated on the host
	Since       time.Time `json:"since"`
	Until       time.Time `json:"until"` // when it is deleted at the latest
	Why         string    `json:"why"`

	dir string
}

type asideNote struct {
	Since time.Time `json:"since"`
	Why   string    `json:"why"`
	Owner string    `json:"owner,omitempty"`
}

// crashPoint is called between any two steps that change files. Tests replace it to inspect what a
// crash at that point would leave.
var crashPoint = func(what string) {}

func (m *Manager) asidePath(id, incarnation string) string {
	if !idPattern.MatchString(incarnation) || len(incarnation) > 63 {
		sum := sha256.Sum256([]byte(incarnation))
		incarnation = "=" + hex.EncodeToString(sum[:16])
	}
	return filepath.Join(m.cfg.Dir, asideDir, id+"+"+incarnation)
}

func (m *Manager) setAside(dir string, vm VM, why string) error {
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	to := m.asidePath(vm.ID, vm.Incarnation)
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	if err := saveJSONFile(filepath.Join(dir, asideFile), asideNote{Since: m.now(), Why: why, Owner: vm.OwnerKey}); err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	crashPoint("noted why it is set aside")
	// A rename never replaces a folder that contains files. Two disks can have the same name only
	// if both lost their definition.
	err := os.Rename(dir, to)
	for n := 2; errors.Is(err, fs.ErrExist) && n < 100; n++ {
		err = os.Rename(dir, fmt.Sprintf("%s+%d", to, n))
	}
	if err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	crashPoint("set aside")
	if err := errors.Join(syncFolder(filepath.Dir(to)), syncFolder(m.cfg.Dir)); err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	m.log.Info("disk set aside", "instance", vm.ID, "incarnation", vm.Incarnation, "why", why, "days", int(AsideRetention.Hours()/24))
	return nil
}

// bringBack renames the VM's set-aside run directory to dir, which must not exist. It returns nil
// if no such disk was set aside.
func (m *Manager) bringBack(dir string, vm VM) (*shimSpec, error) {
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	from := m.asidePath(vm.ID, vm.Incarnation)
	if _, err := os.Lstat(from); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	spec := new(shimSpec)
	err := readJSONFile(filepath.Join(from, specFile), spec)
	if err == nil && (spec.VM.ID != vm.ID || spec.VM.Incarnation != vm.Incarnation) {
		err = fmt.Errorf("it is disk %s of VM %s", spec.VM.Incarnation, spec.VM.ID)
	}
	if err == nil {
		err = os.Rename(from, dir)
	}
	crashPoint("brought back")
	if err == nil {
		err = errors.Join(syncFolder(m.cfg.Dir), syncFolder(filepath.Dir(from)))
	}
	if err != nil {
		return nil, fmt.Errorf("restore the disk that was set aside: %w", err)
	}
	m.log.Info("restored a disk that was set aside", "instance", vm.ID, "incarnation", vm.Incarnation)
	return spec, nil
}

func (m *Manager) removeDir(dir string) error {
	m.asideMu.Lock()
	gone, err := m.moveToTrash(dir)
	m.asideMu.Unlock()
	if err != nil || gone == "" {
		return err
	}
	return os.RemoveAll(gone)
}

func (m *Manager) removeDirLocked(dir string) error {
	gone, err := m.moveToTrash(dir)
	if err != nil || gone == "" {
		return err
	}
	return os.RemoveAll(gone)
}

// moveToTrash renames a folder before its deletion, so that a half-deleted folder is never mistaken
// for a complete one. It returns the new path, or "" if dir does not exist.
func (m *Manager) moveToTrash(dir string) (gone string, err error) {
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	// There is no trash folder, because a full disk could not create one.
	gone = filepath.Join(m.cfg.Dir, trashPrefix+rand.Text())
	if err := os.Rename(dir, gone); err != nil {
		return "", err
	}
	crashPoint("about to be deleted")
	return gone, nil
}

// AsideDisks lists the set-aside disks of this host, by VM and age. It reads the file system.
func (m *Manager) AsideDisks() []AsideDisk {
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	return m.listAside()
}

func (m *Manager) listAside() []AsideDisk {
	root := filepath.Join(m.cfg.Dir, asideDir)
	entries, err := readDirIfExists(root)
	if err != nil {
		m.log.Error("cannot list the disks that are set aside", "err", err)
	}
	var out []AsideDisk
	for _, e := range entries {
		if !e.IsDir() || strings.HasPrefix(e.Name(), ".") {
			continue
		}
		d := AsideDisk{dir: filepath.Join(root, e.Name())}
		d.VM, d.Incarnation, _ = strings.Cut(e.Name(), "+")
		var spec shimSpec
		var note asideNote
		if err := readJSONFile(filepath.Join(d.dir, specFile), &spec); err == nil {
			d.VM, d.Incarnation, d.Pack = spec.VM.ID, spec.VM.Incarnation, spec.VM.Pack
		}
		if err := readJSONFile(filepath.Join(d.dir, asideFile), &note); err != nil {
			if info, err := e.Info(); err == nil {
				note.Since = info.ModTime()
			}
		}
		d.Owner, d.Why, d.Since, d.Until = note.Owner, note.Why, note.Since, note.Since.Add(AsideRetention)
		d.Bytes, d.Used = diskSizes(filepath.Join(d.dir, diskFile))
		out = append(out, d)
	}
	slices.SortFunc(out, func(a, b AsideDisk) int {
		return cmp.Or(strings.Compare(a.VM, b.VM), a.Since.Compare(b.Since))
	})
	return out
}

// SetDeletedFunc sets the function that reports, for a VM's ID and VM.OwnerKey, whether the owner has
// deleted the instance. The disks of such VMs are deleted, including those already set aside. The
// disk of any other VM that Sync does not list is set aside. Each call replaces the previous
// function; before the first call no instance counts as deleted.
func (m *Manager) SetDeletedFunc(gone func(id, owner string) bool) {
	m.mu.Lock()
	m.isDeleted = gone
	m.mu.Unlock()
	wakeup.Send(m.tidy)
}

func (m *Manager) isDiscarded(id, owner string) bool {
	m.mu.Lock()
	gone := m.isDeleted
	m.mu.Unlock()
	return gone != nil && gone(id, owner)
}

func (m *Manager) tidyAside(ctx context.Context) {
	tick := time.NewTicker(asideInterval)
	defer tick.Stop()
	for {
		if err := m.tidyOnce(); err != nil {
			m.log.Warn("cannot clean up unused disks", "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-m.tidy:
		}
	}
}

func (m *Manager) tidyOnce() error {
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	var errs []error
	for _, in := range []string{".", asideDir} { // older versions used the latter
		left, err := filepath.Glob(filepath.Join(m.cfg.Dir, in, trashPrefix+"*"))
		if err != nil {
			return err
		}
		for _, dir := range left {
			errs = append(errs, os.RemoveAll(dir))
		}
	}
	errs = append(errs, m.tidyVolumes(), m.expireRestores())
	disks := sortForEviction(m.listAside())
	var sum uint64
	for _, d := range disks {
		sum += d.Used
	}
	for _, d := range disks {
		why := ""
		switch {
		case m.isDiscarded(d.VM, d.Owner):
			why = "its instance was deleted"
		case !m.now().Before(d.Until):
			why = "it has expired"
		default:
			free, err := m.free()
			if err != nil {
				return errors.Join(append(errs, err)...)
			}
			if free >= (free+sum)/asideReserve {
				continue
			}
			why = "the host's disk is nearly full"
		}
		sum -= d.Used
		m.log.Info("deleting a disk that was set aside", "instance", d.VM, "incarnation", d.Incarnation, "since", d.Since, "why", why)
		errs = append(errs, m.removeDirLocked(d.dir))
	}
	return errors.Join(errs...)
}

// sortForEviction sorts disks in the order of deletion, oldest first. Each VM's newest disk goes to
// the end, so an owner who replaces a disk repeatedly cannot evict the disks of others.
func sortForEviction(disks []AsideDisk) []AsideDisk {
	slices.SortFunc(disks, func(a, b AsideDisk) int { return a.Since.Compare(b.Since) })
	newest := map[string]int{}
	for i, d := range disks {
		newest[d.VM] = i
	}
	var first, last []AsideDisk
	for i, d := range disks {
		if newest[d.VM] == i {
			last = append(last, d)
		} else {
			first = append(first, d)
		}
	}
	return append(first, last...)
}

func isDiskFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// diskSizes returns the size and the allocated bytes of a sparse file, or zeros after an error.
func diskSizes(path string) (size, allocated uint64) {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return 0, 0
	}
	return uint64(st.Size), uint64(st.Blocks) * 512
}

func freeBytes(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, fmt.Errorf("free space: %w", err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}

// diskHasData reports whether a guest ran long enough to leave data on a run directory's disk: it
// became ready, or was up for a minute. If an error prevents the check, it returns true.
func diskHasData(dir string) bool {
	disk, err := os.Stat(filepath.Join(dir, diskFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false
	}
	if _, markErr := os.Stat(filepath.Join(dir, dataFile)); err != nil || !errors.Is(markErr, fs.ErrNotExist) {
		return true
	}
	var last Status
	switch err := readJSONFile(filepath.Join(dir, stateFile), &last); {
	case errors.Is(err, fs.ErrNotExist):
		return false
	case err != nil:
		return true
	}
	return !last.ReadyAt.IsZero() || !last.AgentAt.IsZero() && disk.ModTime().Sub(last.AgentAt) >= steadyRun
}

func markData(dir string) error {
	f, err := os.OpenFile(filepath.Join(dir, dataFile), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("mark disk: %w", err)
	}
	if err := errors.Join(f.Close(), syncFolder(dir)); err != nil {
		return fmt.Errorf("mark disk: %w", err)
	}
	return nil
}
