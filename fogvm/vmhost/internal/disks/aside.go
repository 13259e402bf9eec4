package disks

import (
	"cmp"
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

	"github.com/formthefog/formation/internal/durable"
)

// A disk with data is not deleted when its VM gets another disk or leaves this host. Instead, its
// whole run directory is renamed into asideDir, on the same file system. The disk and its
// definition are therefore always together, in exactly one place. Another rename brings them back.

const (
	asideDir    = ".aside"
	asideFile   = "aside.json" // asideNote, in a run directory that was set aside
	dataFile    = "data"       // marks a disk that has data; see MarkData
	trashPrefix = ".gone-"     // of folders that are being deleted
)

const (
	// AsideRetention is how long a disk that was set aside is kept.
	AsideRetention = 7 * 24 * time.Hour
	// asideReserve: disks that were set aside are deleted early when less than 1/asideReserve is
	// free of the space that would be free without them. See sortForEviction for the order.
	asideReserve  = 10
	asideInterval = time.Minute
)

// AsideDisk is a set-aside disk. A VM with the same ID and Incarnation gets it back.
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
	// Outdated is when the disk got its name from RenameOutdated, or zero.
	Outdated time.Time `json:"outdated,omitzero"`

	dir  string
	note asideNote
}

// definition is the part of a run directory's DefinitionFile that says whose disk it is.
type definition struct {
	VM struct {
		ID          string `json:"id"`
		Incarnation string `json:"incarnation"`
		Pack        string `json:"pack"`
	} `json:"vm"`
}

type asideNote struct {
	Since time.Time `json:"since"`
	Why   string    `json:"why"`
	Owner string    `json:"owner,omitempty"`
	// Restored means that the disk comes from a backup, and waits for its VM's start.
	Restored bool `json:"restored,omitempty"`
	// Name is the new Incarnation that RenameOutdated has chosen at the time Outdated.
	Name     string    `json:"name,omitempty"`
	Outdated time.Time `json:"outdated,omitzero"`
}

func (s *Store) asidePath(id, incarnation string) string {
	if !IDPattern.MatchString(incarnation) || len(incarnation) > 63 {
		sum := sha256.Sum256([]byte(incarnation))
		incarnation = "=" + hex.EncodeToString(sum[:16])
	}
	return filepath.Join(s.dir, asideDir, id+"+"+incarnation)
}

// SetAside moves the run directory with this name away, and keeps it for AsideRetention. Its VM must
// have stopped.
func (s *Store) SetAside(name, incarnation, owner, why string) error {
	id := idOfRunDir(name)
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	dir, to := filepath.Join(s.dir, name), s.asidePath(id, incarnation)
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	if err := durable.SaveJSON(filepath.Join(dir, asideFile), asideNote{Since: s.Now(), Why: why, Owner: owner}); err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	durable.CrashPoint("noted why it is set aside")
	// A rename never replaces a folder that contains files. Two disks can have the same name only
	// if both lost their definition.
	err := os.Rename(dir, to)
	for n := 2; errors.Is(err, fs.ErrExist) && n < 100; n++ {
		err = os.Rename(dir, fmt.Sprintf("%s+%d", to, n))
	}
	if err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	durable.CrashPoint("set aside")
	if err := errors.Join(durable.SyncFolder(filepath.Dir(to)), durable.SyncFolder(s.dir)); err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	s.log.Info("disk set aside", "instance", id, "incarnation", incarnation, "why", why, "days", int(AsideRetention.Hours()/24))
	return nil
}

// SetAsideUnderNewName is SetAside for a disk whose name another disk of the VM goes on with.
func (s *Store) SetAsideUnderNewName(name, owner, why string) error {
	incarnation := newOutdatedName()
	if err := changeDefinition(filepath.Join(s.dir, name), "incarnation", incarnation); err != nil {
		return fmt.Errorf("set disk aside: %w", err)
	}
	return s.SetAside(name, incarnation, owner, why)
}

func newOutdatedName() string { return "old-" + strings.ToLower(rand.Text()[:6]) }

// BringBack renames the VM's set-aside run directory back to name, which must be free. It
// returns when the disk was set aside, or zero if that is unknown. After an error the directory may
// be in either place.
func (s *Store) BringBack(name, incarnation string) (found bool, since time.Time, err error) {
	id := idOfRunDir(name)
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	dir, from := filepath.Join(s.dir, name), s.asidePath(id, incarnation)
	if _, err := os.Lstat(from); errors.Is(err, fs.ErrNotExist) {
		return false, since, nil
	}
	var note asideNote
	if durable.ReadJSON(filepath.Join(from, asideFile), &note) == nil && !note.Restored { // a disk works without its note
		since = note.Since
	}
	if note.Name != "" && note.Name != incarnation {
		return false, time.Time{}, s.finishRenaming(id, from, note.Name)
	}
	var spec definition
	err = durable.ReadJSON(filepath.Join(from, DefinitionFile), &spec)
	if err == nil && (spec.VM.ID != id || spec.VM.Incarnation != incarnation) {
		err = fmt.Errorf("it is disk %s of VM %s", spec.VM.Incarnation, spec.VM.ID)
	}
	if err == nil {
		err = os.Rename(from, dir)
	}
	durable.CrashPoint("brought back")
	if err == nil {
		err = errors.Join(durable.SyncFolder(s.dir), durable.SyncFolder(filepath.Dir(from)))
	}
	if err != nil {
		return false, since, fmt.Errorf("restore the disk that was set aside: %w", err)
	}
	s.log.Info("restored a disk that was set aside", "instance", id, "incarnation", incarnation)
	return true, since, nil
}

// AsideDisks lists the set-aside disks of this host, by VM and age. It reads the file system.
func (s *Store) AsideDisks() []AsideDisk {
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	return s.listAside()
}

func (s *Store) listAside() []AsideDisk {
	root := filepath.Join(s.dir, asideDir)
	entries, err := durable.ReadDirIfExists(root)
	if err != nil {
		s.log.Error("cannot list the disks that are set aside", "err", err)
	}
	var out []AsideDisk
	for _, e := range entries {
		if !e.IsDir() || strings.HasPrefix(e.Name(), ".") {
			continue
		}
		d := AsideDisk{dir: filepath.Join(root, e.Name())}
		d.VM, d.Incarnation, _ = strings.Cut(e.Name(), "+")
		var spec definition
		var note asideNote
		if err := durable.ReadJSON(filepath.Join(d.dir, DefinitionFile), &spec); err == nil {
			d.VM, d.Incarnation, d.Pack = spec.VM.ID, spec.VM.Incarnation, spec.VM.Pack
		}
		if err := durable.ReadJSON(filepath.Join(d.dir, asideFile), &note); err != nil {
			if info, err := e.Info(); err == nil {
				note.Since = info.ModTime()
			}
		}
		d.Owner, d.Why, d.Since, d.Until = note.Owner, note.Why, note.Since, note.Since.Add(AsideRetention)
		d.note, d.Outdated = note, note.Outdated
		d.Bytes, d.Used = diskSizes(filepath.Join(d.dir, DiskFile))
		out = append(out, d)
	}
	slices.SortFunc(out, func(a, b AsideDisk) int {
		return cmp.Or(strings.Compare(a.VM, b.VM), a.Since.Compare(b.Since))
	})
	return out
}

// A set-aside disk is outdated once another node has run its replica with a disk of the same name.
// It then gets a new name. So no VM gets it back until the owner asks for that name.

// RenameOutdated gives a new Incarnation to each set-aside disk for which isOutdated returns true.
// isOutdated must not call the Store.
func (s *Store) RenameOutdated(isOutdated func(AsideDisk) bool) (err error) {
	s.asideMu.Lock()
	defer s.asideMu.Unlock()
	for _, d := range s.listAside() {
		if d.note.Name == "" || d.dir == s.asidePath(d.VM, d.note.Name) { // no renaming was interrupted
			if !isOutdated(d) {
				continue
			}
			d.note.Name, d.note.Since, d.note.Outdated = newOutdatedName(), d.Since, s.Now()
			d.note.Why = "another node has run its replica since"
			if saveErr := durable.SaveJSON(filepath.Join(d.dir, asideFile), d.note); saveErr != nil {
				err = errors.Join(err, saveErr)
				continue
			}
			durable.CrashPoint("noted that it is outdated")
		}
		err = errors.Join(err, s.finishRenaming(d.VM, d.dir, d.note.Name))
	}
	return err
}

// finishRenaming needs asideMu, and can rerun after a crash.
func (s *Store) finishRenaming(id, dir, name string) (err error) {
	if exists(filepath.Join(dir, DefinitionFile)) {
		err = changeDefinition(dir, "incarnation", name)
	}
	durable.CrashPoint("outdated disk redefined")
	if err == nil {
		err = errors.Join(os.Rename(dir, s.asidePath(id, name)), durable.SyncFolder(filepath.Dir(dir)))
	}
	if err != nil {
		return fmt.Errorf("rename an outdated disk of %s: %w", id, err)
	}
	s.log.Info("a disk that was set aside is outdated, and has a new name", "instance", id, "incarnation", name)
	return nil
}
