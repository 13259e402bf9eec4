package seed

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/formthefog/formation/store/run"
)

// merge is one three-way merge into a folder of a volume.
type merge struct {
	Merger
	header
	top, stateFile string
	isNew          bool // there is no state file
	isDirty        bool // the state must be saved
	hasChanges     bool // the seed has other files than the last one

	base map[string]entry // nil until loadFiles
	// local is set if the items come from the app's old disk. They then keep their owners, modes and
	// times, and may replace the files of local's seed.
	local *merge

	mountedFile string          // where the app sees the folder's only file; "" if it sees the folder
	held        map[string]bool // see findHeld

	sums    map[string]entry // of the files in top that were read
	notices []Conflict
}

func (g Merger) openMerge(at run.Place, origin string) (m *merge, err error) {
	m = &merge{
		Merger: g, top: filepath.Join(g.Volumes, at.OnDisk()), sums: map[string]entry{},
		stateFile: filepath.Join(g.Volumes, stateFolder, hashText(at.OnDisk() + "\x00" + origin)[:24]),
	}
	// The staged files of an interrupted merge take space.
	if err := errors.Join(os.MkdirAll(m.top, 0o755), os.MkdirAll(filepath.Dir(m.stateFile), 0o700), os.RemoveAll(m.stagingFolder())); err != nil {
		return nil, err
	}
	m.header, _, err = m.readState(false)
	return m, err
}

func (m *merge) stagingFolder() string  { return m.stateFile + ".files" }
func (m *merge) path(rel string) string { return filepath.Join(m.top, rel) }

// change makes one change that must leave a state from which the next merge can continue.
func (m *merge) change(do func() error) error {
	if m.beforeChange != nil {
		if err := m.beforeChange(); err != nil {
			return err
		}
	}
	return do()
}

// found is the present state of a path in the volume.
type found struct {
	entry
	info    fs.FileInfo // nil if absent
	blocker string      // a parent that is not a folder
}

func (m *merge) stat(rel string) (found, error) {
	for at := 0; ; at++ {
		if next := strings.IndexByte(rel[at:], '/'); next >= 0 {
			at += next
		} else {
			at = len(rel)
		}
		switch info, err := os.Lstat(m.path(rel[:at])); {
		case errors.Is(err, fs.ErrNotExist):
			return found{}, nil
		case err != nil:
			return found{}, err
		case at == len(rel):
			return found{Kind: kindOf(info), info: info}, nil
		case !info.IsDir():
			return found{blocker: rel[:at]}, nil
		}
	}
}

// look is stat with the content.
func (m *merge) look(rel string) (f found, err error) {
	if f, err = m.stat(rel); err != nil || f.Kind != file && f.Kind != link {
		return f, err
	}
	var known bool
	if f.entry, known = m.sums[rel]; !known {
		if f.entry, err = readEntry(m.path(rel), f.info); err == nil {
			m.sums[rel] = f.entry
		}
	}
	return f, err
}

// run merges items. It first copies the new content to the volume disk, so a full disk changes
// nothing, and then records its intent. Each further step is atomic.
func (m *merge) run(items map[string]item) (err error) {
	if err := errors.Join(m.loadFiles(), m.dropResolved()); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(m.stagingFolder())) }()
	next := map[string]entry{} // only the changes
	for name := range m.base {
		if _, stays := items[name]; !stays {
			next[name] = entry{}
		}
	}
	for name, want := range items {
		if want.equals(m.base[name]) {
			continue
		}
		now, err := m.look(name)
		if err == nil {
			err = os.MkdirAll(m.stagingFolder(), 0o700)
		}
		if err == nil && want.Kind != folder {
			err = want.writeTo(m.stagedFile(name))
		}
		if err != nil {
			return err
		}
		if old := m.base[name]; old.hasContentOf(want.entry) {
			want.Adopted = old.Adopted
		} else if want.Kind != folder && now.hasContentOf(want.entry) {
			want.Adopted = !m.isReplaceable(name, now, want)
		}
		next[name] = want.entry
	}
	m.Stamp, m.isDirty = "", true
	if len(next) == 0 {
		return nil
	}
	m.hasChanges = true
	names := slices.Sorted(maps.Keys(next))
	if m.local == nil {
		if m.held, err = m.findHeld(names, items); err != nil {
			return err
		}
	}
	if err := m.saveState(next); err != nil {
		return err
	}
	for _, name := range slices.Backward(names) {
		if old, want := m.base[name], next[name]; old.Kind != absent && (want.Kind == absent || (old.Kind == folder) != (want.Kind == folder)) {
			if err := m.removeOld(name, want.Kind == absent); err != nil {
				return err
			}
		}
	}
	for _, name := range names {
		if next[name].Kind == absent {
			continue
		}
		if err := m.bringIn(name, items); err != nil {
			return err
		}
		m.base[name] = next[name]
	}
	return nil
}

func (m *merge) stagedFile(name string) string {
	return filepath.Join(m.stagingFolder(), hashText(name))
}

// removeOld removes an entry of the last seed, unless the app has changed it.
func (m *merge) removeOld(name string, report bool) error {
	old := m.base[name]
	delete(m.base, name)
	now, err := m.look(name)
	if err == nil {
		err = m.closeConflict(name)
	}
	switch {
	case err != nil || now.Kind == absent:
		return err
	case !now.hasContentOf(old) || old.Adopted || m.held[name] && now.Kind == file:
		if report && old.Kind != folder {
			m.notices = append(m.notices, Conflict{Kind: KeptDeleted, Path: name})
		}
		return nil
	}
	err = m.remove(name)
	if errors.Is(err, syscall.ENOTEMPTY) || errors.Is(err, syscall.EBUSY) { // it has the app's files, or a volume
		return nil
	}
	return err
}

func (m *merge) remove(name string) error {
	delete(m.sums, name)
	return m.change(func() error { return os.Remove(m.path(name)) })
}

// isReplaceable reports whether a present file has nothing that the app wrote.
func (m *merge) isReplaceable(name string, now found, want item) bool {
	old := m.base[name]
	switch {
	case now.Kind != file && now.Kind != link:
		return false
	case now.hasContentOf(old), m.local != nil && now.hasContentOf(m.local.base[name]):
		return true
	case old.Kind != absent:
		return false
	}
	// An empty file was a mount point. All files of a pack have the same time, and version acb620b3
	// copied it into volumes.
	return now.hasContentOf(emptyFile) || m.local == nil && want.info != nil && now.info.ModTime().Equal(want.info.ModTime())
}

// bringIn handles a path that is new or changed in the seed.
func (m *merge) bringIn(name string, items map[string]item) error {
	old, want := m.base[name], items[name]
	now, err := m.look(name)
	open := m.findConflict(name)
	switch {
	case err != nil:
		return err
	case want.Kind == folder && now.Kind == absent && now.blocker == "":
		return m.makeFolder(name, items)
	case want.Kind == folder && now.Kind == folder && m.local == nil: // perhaps made for a mount point
		return m.giveToUser(m.path(name), now.info, 0)
	case want.Kind == folder: // the files inside become conflicts
		return nil
	case old.hasContentOf(want.entry):
		if now.Kind != file {
			return nil
		}
		return m.change(func() error { return os.Chmod(m.path(name), setExec(now.info.Mode(), want.Exec)) })
	case m.held[name] && strings.HasSuffix(name, sharedMemorySuffix):
		return nil
	case m.held[name]:
	case now.Kind == absent && now.blocker == "":
		if old.Kind != absent {
			m.notices = append(m.notices, Conflict{Kind: Resurrected, Path: name})
		}
		return errors.Join(m.install(name, name, items, now), m.closeConflict(name))
	case m.isReplaceable(name, now, want):
		return errors.Join(m.install(name, name, items, now), m.closeConflict(name))
	}
	if now.hasContentOf(want.entry) || open != nil && open.Origin.hasContentOf(want.entry) {
		return m.closeConflict(name)
	}
	return m.storeBeside(name, items, now)
}

// install moves the staged content of name to the path to, in place of replaced.
func (m *merge) install(name, to string, items map[string]item, replaced found) error {
	if err := m.makeFolder(path.Dir(to), items); err != nil {
		return err
	}
	want, staged := items[name], m.stagedFile(name)
	like, mode := replaced.info, setExec(0o644, want.Exec)
	switch {
	case m.local != nil:
		like, mode = want.info, want.info.Mode()
	case replaced.Kind != file || m.base[name].Kind == absent && replaced.hasContentOf(emptyFile):
		like = nil
	case m.base[name].Exec == want.Exec:
		mode = like.Mode()
	default:
		mode = setExec(like.Mode(), want.Exec)
	}
	if err := m.setAttributes(staged, to, want.Kind, like, mode); err != nil {
		return err
	}
	delete(m.sums, to)
	return m.change(func() error { return os.Rename(staged, m.path(to)) })
}

// setAttributes prepares a staged entry for the path to. Without like, it gets the owner of its
// folder, because an entrypoint that starts as root gives that folder to the app's real user.
func (m *merge) setAttributes(staged, to string, k kind, like fs.FileInfo, mode fs.FileMode) (err error) {
	owner := like
	if like == nil {
		if owner, err = os.Lstat(m.path(path.Dir(to))); err != nil {
			return err
		}
	}
	uid, gid := ownerOf(owner)
	if uid == 0 && like == nil && m.UID != 0 {
		uid, gid = m.UID, m.GID
	}
	if err := os.Lchown(staged, uid, gid); err != nil || k == link {
		return err
	}
	if err := os.Chmod(staged, mode); err != nil || m.local == nil || like == nil {
		return err
	}
	return os.Chtimes(staged, time.Time{}, like.ModTime())
}

// makeFolder creates a folder and its parents if they are missing. No parent may be blocked.
func (m *merge) makeFolder(name string, items map[string]item) error {
	if _, err := os.Lstat(m.path(name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := m.makeFolder(path.Dir(name), items); err != nil {
		return err
	}
	staged, like, mode := m.stagedFile(name+"/"), fs.FileInfo(nil), fs.FileMode(0o755)
	if info := items[name].info; m.local != nil && info != nil {
		like, mode = info, info.Mode()
	}
	if err := os.Mkdir(staged, 0o700); err != nil {
		return err
	}
	if err := m.setAttributes(staged, name, folder, like, mode); err != nil {
		return err
	}
	return m.change(func() error { return os.Rename(staged, m.path(name)) })
}

// storeBeside stores the seed's version of a file under a free name, and opens a conflict.
func (m *merge) storeBeside(name string, items map[string]item, now found) error {
	c := openConflict{Path: []byte(name), Entry: items[name].entry, Origin: m.base[name]}
	if open := m.findConflict(name); open != nil {
		c.Origin = open.Origin
	}
	if err := m.closeConflict(name); err != nil {
		return err
	}
	dir, base := path.Split(name)
	if now.blocker != "" {
		dir, _ = path.Split(now.blocker)
		base = strings.ReplaceAll(name[len(dir):], "/", "-")
	}
	first := dir + base[:min(len(base), maxCopyName)] + localSuffix
	if m.local != nil {
		first = strings.TrimSuffix(first, localSuffix) + carrySuffix
	}
	for n, to := 2, first; n < maxCopyTries; n, to = n+1, first+"."+strconv.Itoa(n) {
		there, err := m.look(to)
		if err != nil {
			return err
		}
		if _, taken := items[to]; taken || there.Kind != absent && !there.hasContentOf(c.Entry) {
			continue
		}
		c.Copy = []byte(to)
		m.Conflicts = append(m.Conflicts, c)
		return m.install(name, to, items, found{})
	}
	return fmt.Errorf("%s has too many copies named %s; delete some", name, path.Base(first))
}

func (m *merge) findConflict(name string) *openConflict {
	if at := slices.IndexFunc(m.Conflicts, func(c openConflict) bool { return string(c.Path) == name }); at >= 0 {
		c := m.Conflicts[at]
		return &c
	}
	return nil
}

// closeConflict forgets the conflict of a path, if it has one, and removes an unchanged copy.
func (m *merge) closeConflict(name string) error {
	c := m.findConflict(name)
	if c == nil {
		return nil
	}
	m.Conflicts, m.isDirty = slices.DeleteFunc(m.Conflicts, func(c openConflict) bool { return string(c.Path) == name }), true
	if now, err := m.look(string(c.Copy)); err != nil || !now.hasContentOf(c.Entry) {
		return err
	}
	return m.remove(string(c.Copy))
}

// dropResolved closes the conflicts whose copy the user has removed, or has copied over the file.
func (m *merge) dropResolved() error {
	for _, c := range slices.Clone(m.Conflicts) {
		copied, err1 := m.stat(string(c.Copy))
		now, err2 := m.stat(string(c.Path))
		err := errors.Join(err1, err2)
		if err == nil && copied.info != nil && now.info != nil && copied.info.Size() == now.info.Size() {
			now, err = m.look(string(c.Path)) // the file may be a large database
		}
		if err == nil && (copied.Kind == absent || now.hasContentOf(c.Entry)) {
			err = m.closeConflict(string(c.Path))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// finish saves the state of a complete merge, and returns its conflicts.
func (m *merge) finish(stamp string) ([]Conflict, error) {
	if err := m.dropResolved(); err != nil {
		return nil, err
	}
	if m.Stamp = stamp; m.isDirty {
		if err := m.saveState(nil); errors.Is(err, syscall.ENOSPC) && !m.hasChanges {
			m.Log.Warn("the volume disk is full, so the next start compares the files again", "folder", m.top)
		} else if err != nil {
			return nil, err
		}
	}
	list := m.notices
	for _, c := range m.Conflicts {
		list = append(list, Conflict{Kind: BothChanged, Path: string(c.Path), Copy: string(c.Copy)})
	}
	slices.SortFunc(list, func(a, b Conflict) int { return strings.Compare(a.Path, b.Path) })
	return list, nil
}

// followUser gives a new user of the app the files of the previous one, or of root.
func (m *merge) followUser() error {
	if m.UID == 0 || m.UID == m.User {
		return nil
	}
	err := walkTree(m.top, ".", func(name, _ string, info fs.FileInfo) error { return m.giveToUser(name, info, m.User) })
	m.User, m.isDirty = m.UID, true
	return err
}

// giveToUser changes the owner of an entry that belongs to root or to the user from.
func (m *merge) giveToUser(name string, info fs.FileInfo, from int) error {
	if uid, _ := ownerOf(info); m.UID == 0 || uid != from && uid != 0 {
		return nil
	}
	return os.Lchown(name, m.UID, m.GID)
}
