// Package memfs is a disklog.FS in memory, for tests. It loses unsynced changes as a real disk may,
// can be full, and can fail or stall at any step. It starts no goroutines.
package memfs

import (
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"github.com/formthefog/formation/fogvm/copies/disklog"
)

// Op is a step of a file system, for a Hook.
type Op struct {
	// Name is one of open, rename, remove, mkdir, syncdir, read, write, truncate, punch and sync.
	Name string
	// Path is the name under which the file was opened.
	Path   string
	Off, N int64
}

// Hook runs before each step. It may sleep, or call PowerCut or Kill. Its error fails the step; a failed
// sync loses the unsynced writes as Linux does, which keeps them in its cache.
type Hook func(Op) error

// FS is one machine's file system. PowerCut and Kill close all its open files and drop its locks.
type FS struct {
	*machine
	boot int // the only boot in which this view works; 0: any
}

type machine struct {
	mu       sync.Mutex
	rand     *rand.Rand
	hook     Hook
	boots    int
	root     *node
	inodes   uint64
	capacity int64
	locks    map[*node]bool
}

// node is a file or a folder.
type node struct {
	inode uint64
	// A folder has names, and the changes that are not durable yet. Each change is atomic.
	names, durableNames map[string]*node
	renames             []map[string]*node
	// A file has content, and the changes that are not durable yet.
	cached, durable content
	changes         []change
	modified        int64
}

var _ disklog.FS = (*FS)(nil)

// New returns an empty file system without a limit. The seed decides what power cuts keep.
func New(seed uint64) *FS {
	m := &machine{rand: rand.New(rand.NewPCG(seed, 0)), boots: 1, locks: map[*node]bool{}}
	m.root = m.newNode(true)
	return &FS{machine: m}
}

// Process returns a view for one process: after the next PowerCut or Kill, all its calls fail with EIO.
// So goroutines that outlive their simulated process change nothing.
func (f *FS) Process() *FS {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &FS{f.machine, f.boots}
}

func (m *machine) newNode(folder bool) *node {
	m.inodes++
	if folder {
		return &node{inode: m.inodes, names: map[string]*node{}, durableNames: map[string]*node{}}
	}
	return &node{inode: m.inodes, cached: newContent(), durable: newContent(), modified: 1}
}

// Reseed replaces the seed for the next power cuts.
func (m *machine) Reseed(seed uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rand = rand.New(rand.NewPCG(seed, 0))
}

// SetHook replaces the hook; nil removes it.
func (m *machine) SetHook(h Hook) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hook = h
}

// SetCapacity limits the bytes in all files, without their holes. 0 means no limit. Overwriting needs no room.
func (m *machine) SetCapacity(bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.capacity = bytes
}

// Used returns the bytes in all files, without their holes.
func (m *machine) Used() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.root.used()
}

func (n *node) used() int64 {
	sum := int64(len(n.cached.pages)) * pageSize
	for _, child := range n.names { // any order: a sum
		sum += child.used()
	}
	return sum
}

func (m *machine) free() int64 {
	if m.capacity == 0 {
		return 1 << 50
	}
	return max(0, m.capacity-m.root.used())
}

// Kill ends the processes: open files fail from now on, and locks are free. The cache stays.
func (m *machine) Kill() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.boots++
	clear(m.locks)
}

// PowerCut is like Kill, and keeps only an arbitrary part of what was not synced: single sectors of
// writes, and single changes of sizes and names.
func (m *machine) PowerCut() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.boots++
	clear(m.locks)
	m.cut(m.root)
}

func (m *machine) cut(n *node) {
	share := []float64{0, 0.5, 0.5, 0.95, 1}[m.rand.IntN(5)]
	keeps := func() bool { return m.rand.Float64() < share }
	if n.names == nil {
		for _, c := range n.changes {
			n.durable.applyPart(c, keeps)
		}
		n.cached, n.changes = n.durable.clone(), nil
		return
	}
	for _, r := range n.renames {
		if keeps() {
			setNames(n.durableNames, r)
		}
	}
	n.names, n.renames = maps.Clone(n.durableNames), nil
	for _, name := range slices.Sorted(maps.Keys(n.names)) {
		m.cut(n.names[name])
	}
}

func setNames(names, changes map[string]*node) {
	for name, n := range changes { // any order: the names differ
		names[name] = n
		if n == nil {
			delete(names, name)
		}
	}
}

func (n *node) changeNames(changes map[string]*node) {
	setNames(n.names, changes)
	n.renames = append(n.renames, changes)
}

func (n *node) syncNames() { n.durableNames, n.renames = maps.Clone(n.names), nil }

// step runs the hook, and then do with the lock held. do gets the hook's error, and returns the result.
func (f *FS) step(op Op, do func(hookErr error) error) error {
	f.mu.Lock()
	hook, dead := f.hook, f.boot != 0 && f.boot != f.boots
	f.mu.Unlock()
	var err error
	if hook != nil && !dead && op.Name != "" {
		err = hook(op)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.boot != 0 && f.boot != f.boots {
		err = syscall.EIO
	} else if err == nil || op.Name == "sync" {
		err = do(err)
	}
	if err != nil && err != io.EOF {
		return &fs.PathError{Op: op.Name, Path: op.Path, Err: err}
	}
	return err
}

// find returns nil for a missing path. Relative paths begin at the root.
func (m *machine) find(path string) *node {
	dir, name := filepath.Split(filepath.Clean("/" + path))
	if name == "" {
		return m.root
	}
	if parent := m.find(dir); parent != nil {
		return parent.names[name]
	}
	return nil
}

func (m *machine) folder(path string) (*node, error) {
	if n := m.find(path); n != nil && n.names != nil {
		return n, nil
	}
	return nil, syscall.ENOENT
}

func (m *machine) findOrCreate(path string, create, folder bool) (*node, error) {
	if n := m.find(path); n != nil {
		return n, nil
	}
	parent, err := m.folder(filepath.Dir(path))
	if err != nil || !create {
		return nil, syscall.ENOENT
	}
	n := m.newNode(folder)
	parent.changeNames(map[string]*node{filepath.Base(path): n})
	return n, nil
}

// Open implements disklog.FS.
func (f *FS) Open(path string, create bool) (opened disklog.File, err error) {
	err = f.step(Op{Name: "open", Path: path}, func(error) error {
		n, err := f.findOrCreate(path, create, false)
		if err != nil {
			return err
		}
		if n.names != nil {
			return syscall.EISDIR
		}
		opened = &file{fs: &FS{f.machine, f.boots}, node: n, path: path}
		return nil
	})
	return opened, err
}

// Mkdir implements disklog.FS.
func (f *FS) Mkdir(path string) error {
	return f.step(Op{Name: "mkdir", Path: path}, func(error) error {
		if f.find(path) != nil {
			return syscall.EEXIST
		}
		_, err := f.findOrCreate(filepath.Clean(path), true, true)
		return err
	})
}

// Rename implements disklog.FS. A rename between two folders is durable at once, so it stays atomic.
func (f *FS) Rename(from, to string) error {
	return f.step(Op{Name: "rename", Path: from}, func(error) error {
		n, source := f.find(from), f.find(filepath.Dir(from))
		target, err := f.folder(filepath.Dir(to))
		if n == nil || err != nil {
			return syscall.ENOENT
		}
		changes := map[string]*node{filepath.Base(from): nil}
		if source != target {
			source.changeNames(changes)
			source.syncNames()
			defer target.syncNames()
			changes = map[string]*node{}
		}
		changes[filepath.Base(to)] = n
		target.changeNames(changes)
		return nil
	})
}

// Remove implements disklog.FS.
func (f *FS) Remove(path string) error {
	return f.step(Op{Name: "remove", Path: path}, func(error) error {
		if n := f.find(path); n == nil {
			return syscall.ENOENT
		} else if len(n.names) > 0 {
			return syscall.ENOTEMPTY
		}
		f.find(filepath.Dir(path)).changeNames(map[string]*node{filepath.Base(path): nil})
		return nil
	})
}

// List implements disklog.FS.
func (f *FS) List(dir string) (names []string, err error) {
	err = f.step(Op{Path: dir}, func(error) error {
		n, err := f.folder(dir)
		if err == nil {
			names = slices.Sorted(maps.Keys(n.names))
		}
		return err
	})
	return names, err
}

// SyncDir implements disklog.FS.
func (f *FS) SyncDir(dir string) error {
	return f.step(Op{Name: "syncdir", Path: dir}, func(error) error {
		n, err := f.folder(dir)
		if err == nil {
			n.syncNames()
		}
		return err
	})
}

// Free implements disklog.FS.
func (f *FS) Free(dir string) (free int64, err error) {
	err = f.step(Op{Path: dir}, func(error) error {
		free = f.free()
		return nil
	})
	return free, err
}

// Lock implements disklog.FS.
func (f *FS) Lock(path string) (held io.Closer, err error) {
	err = f.step(Op{Path: path}, func(error) error {
		n, err := f.findOrCreate(path, true, false)
		if err != nil {
			return err
		}
		if f.locks[n] {
			return disklog.ErrBusy
		}
		f.locks[n], held = true, &lock{f.machine, n, f.boots}
		return nil
	})
	return held, err
}

type lock struct {
	*machine
	node *node
	boot int
}

func (l *lock) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.boot == l.boots {
		delete(l.locks, l.node)
	}
	l.boot = 0
	return nil
}
