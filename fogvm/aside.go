package fogvm

import (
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
)

// A disk that holds data is never wiped because another one is wanted, or because its
// VM is wanted no more. Its whole run directory is renamed into asideDir, which is on
// the same file system: at every moment the disk is in one place or in the other,
// with the definition that says what it is. The same rename brings it back.

const (
	asideDir  = ".aside"
	asideFile = "aside.json" // asideNote, in a run directory that was set aside
	dataFile  = "data"       // in a run directory whose disk holds data, see holdsData
	goneMark  = ".gone-"     // begins the name of what is being deleted
)

// leftNode is why a disk is set aside whose VM is wanted here no more.
const leftNode = "its replica left this node"

const (
	// AsideTime is how long a disk that was set aside is kept.
	AsideTime = 7 * 24 * time.Hour
	// asideReserve: disks set aside are deleted, the oldest first but the newest of each
	// VM last, when less than one part in so many is left of the room that there would
	// be without them.
	asideReserve = 10
	// asideInterval is how often that is looked at.
	asideInterval = time.Minute
)

// AsideDisk is a disk that was set aside: Sync of a VM of the same ID with the same
// Incarnation brings it back.
type AsideDisk struct {
	VM          string    `json:"vm"` // its ID
	Incarnation string    `json:"incarnation"`
	Owner       string    `json:"owner,omitempty"` // as VM.OwnerKey
	Pack        string    `json:"pack,omitempty"`  // as VM.Pack: what it ran with last
	Bytes       uint64    `json:"bytes"`           // its size
	Used        uint64    `json:"used"`            // what it takes of the host's disk
	Since       time.Time `json:"since"`
	Until       time.Time `json:"until"` // when it is deleted at the latest
	Why         string    `json:"why"`

	dir string
}

// asideNote is what the definition beside a disk does not say.
type asideNote struct {
	Since time.Time `json:"since"`
	Why   string    `json:"why"`
	Owner string    `json:"owner,omitempty"`
}

// moment is called between any two steps that change what is on the disk. Tests look
// at what an end of this process would leave there.
var moment = func(what string) {}

// asidePath is where the disk of a VM is while it is set aside.
func (m *Manager) asidePath(id, incarnation string) string {
	if !idPattern.MatchString(incarnation) || len(incarnation) > 63 {
		sum := sha256.Sum256([]byte(incarnation))
		incarnation = "=" + hex.EncodeToString(sum[:16])
	}
	return filepath.Join(m.cfg.Dir, asideDir, id+"+"+incarnation)
}

// setAside moves a run directory whose VM has ended out of the way.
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
	moment("noted why it is set aside")
	// A folder with files in it is never replaced by a rename. Two disks of one name
	// are possible only where the definition of both was lost.
	err := os.Rename(dir, to)
	for n := 2; errors.Is(err, fs.ErrExist) && n < 100; n++ {
		err = os.Rename(dir, fmt.Sprintf("%s+%d", to, n))
	}
	if err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	moment("set aside")
	if err := errors.Join(syncFolder(filepath.Dir(to)), syncFolder(m.cfg.Dir)); err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	m.log.Info("disk set aside", "instance", vm.ID, "incarnation", vm.Incarnation, "why", why, "days", int(AsideTime.Hours()/24))
	return nil
}

// bringBack makes dir, which must not be there, of the disk that was set aside under
// the VM's name. It returns nil when there is none.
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
		err = fmt.Errorf("it is disk %s of %s", spec.VM.Incarnation, spec.VM.ID)
	}
	if err == nil {
		err = os.Rename(from, dir)
	}
	moment("brought back")
	if err == nil {
		err = errors.Join(syncFolder(m.cfg.Dir), syncFolder(filepath.Dir(from)))
	}
	if err != nil {
		return nil, fmt.Errorf("bring back the disk that was set aside: %w", err)
	}
	m.log.Info("disk brought back", "instance", vm.ID, "incarnation", vm.Incarnation)
	return spec, nil
}

// remove deletes a run directory.
func (m *Manager) remove(dir string) error {
	m.asideMu.Lock()
	gone, err := m.unname(dir)
	m.asideMu.Unlock()
	if err != nil || gone == "" {
		return err
	}
	return os.RemoveAll(gone)
}

// removeNow is remove for those who hold asideMu.
func (m *Manager) removeNow(dir string) error {
	gone, err := m.unname(dir)
	if err != nil || gone == "" {
		return err
	}
	return os.RemoveAll(gone)
}

// unname takes a run directory that is to be deleted away from its place, so that
// nothing ever takes what is left of one for a whole one. It returns where it is, and
// nothing when it was not there.
func (m *Manager) unname(dir string) (gone string, err error) {
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	// No folder is made for it: a full disk would refuse that.
	gone = filepath.Join(m.cfg.Dir, goneMark+rand.Text())
	if err := os.Rename(dir, gone); err != nil {
		return "", err
	}
	moment("about to be deleted")
	return gone, nil
}

// Aside lists the disks that are set aside here, by VM and age. It reads the disk.
func (m *Manager) Aside() []AsideDisk {
	m.asideMu.Lock()
	defer m.asideMu.Unlock()
	return m.listAside()
}

func (m *Manager) listAside() []AsideDisk {
	root := filepath.Join(m.cfg.Dir, asideDir)
	entries, err := os.ReadDir(root)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.log.Error("disks set aside", "error", err)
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
		d.Owner, d.Why, d.Since, d.Until = note.Owner, note.Why, note.Since, note.Since.Add(AsideTime)
		var st unix.Stat_t
		if unix.Stat(filepath.Join(d.dir, diskFile), &st) == nil {
			d.Bytes, d.Used = uint64(st.Size), uint64(st.Blocks)*512
		}
		out = append(out, d)
	}
	slices.SortFunc(out, func(a, b AsideDisk) int {
		if c := strings.Compare(a.VM, b.VM); c != 0 {
			return c
		}
		return a.Since.Compare(b.Since)
	})
	return out
}

// Discard sets which VMs have disks that nobody wants back, because their owner
// deleted the instance: gone is asked with a VM's ID and its VM.OwnerKey. Their disks
// are deleted with them, and so are those that are set aside. A disk of any other VM
// that Sync does not list is set aside. The last gone counts; none does at first.
func (m *Manager) Discard(gone func(id, owner string) bool) {
	m.mu.Lock()
	m.gone = gone
	m.mu.Unlock()
	select {
	case m.tidy <- struct{}{}:
	default:
	}
}

func (m *Manager) discarded(id, owner string) bool {
	m.mu.Lock()
	gone := m.gone
	m.mu.Unlock()
	return gone != nil && gone(id, owner)
}

// tidyAside deletes disks that were set aside when their time has come.
func (m *Manager) tidyAside(ctx context.Context) {
	tick := time.NewTicker(asideInterval)
	defer tick.Stop()
	for {
		if err := m.tidyOnce(); err != nil {
			m.log.Warn("disks set aside", "error", err)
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
		left, err := filepath.Glob(filepath.Join(m.cfg.Dir, in, goneMark+"*"))
		if err != nil {
			return err
		}
		for _, dir := range left {
			errs = append(errs, os.RemoveAll(dir))
		}
	}
	errs = append(errs, m.tidyVolumes(), m.forgetReturns())
	disks := dispensable(m.listAside())
	var sum uint64
	for _, d := range disks {
		sum += d.Used
	}
	for _, d := range disks {
		why := ""
		switch {
		case m.discarded(d.VM, d.Owner):
			why = "its instance was deleted"
		case !m.now().Before(d.Until):
			why = "its time is over"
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
		m.log.Info("a disk that was set aside is deleted", "instance", d.VM, "incarnation", d.Incarnation, "since", d.Since, "why", why)
		errs = append(errs, m.removeNow(d.dir))
	}
	return errors.Join(errs...)
}

// dispensable orders disks: the first is deleted first. The newest of each VM comes
// last, so that nobody who replaces a disk again and again drives out those of others.
func dispensable(disks []AsideDisk) []AsideDisk {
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

// diskFull says whether an error is for lack of room on the host's disk.
func diskFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// freeBytes is what the file system of dir has left.
func freeBytes(dir string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, fmt.Errorf("free space: %w", err)
	}
	return st.Bavail * uint64(st.Bsize), nil
}

// holdsData says whether a guest ran on the disk of a run directory for long enough
// to leave something: it was ready, or up for a minute. What an error hides counts.
func holdsData(dir string) bool {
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

// markData has a run directory remember that its disk holds data.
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
