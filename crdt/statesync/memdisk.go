package statesync

import (
	"errors"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
)

// Disk is an in-memory disk for a simulated [Replica]. It can lose unsynced data. It is safe for
// concurrent use.
type Disk struct {
	mu           sync.Mutex
	dir, durable map[string]*fileContent // the current names, and those that survive a power loss
	used         bool                    // by a Replica
	off          bool                    // after Kill or LosePower, every operation fails
}

// fileContent is protected by Disk.mu.
type fileContent struct {
	data   []byte
	synced int // bytes that survive a power loss
}

var errDiskOff = errors.New("crdt: the disk is gone")

// NewDisk returns an empty disk.
func NewDisk() *Disk {
	return &Disk{dir: map[string]*fileContent{}, durable: map[string]*fileContent{}}
}

// Kill simulates killing the process. It returns the disk, intact, for the next process. Operations
// on d fail from then on.
func (d *Disk) Kill() *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.off = true
	return &Disk{dir: d.dir, durable: d.durable}
}

// LosePower simulates a power loss and returns the disk for the next boot. Unsynced data survives
// only in part, and may be corrupt. Operations on d fail from then on.
func (d *Disk) LosePower(rng *rand.Rand) *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.off = true
	names := d.durable
	if rng.IntN(2) == 0 {
		names = d.dir
	}
	next := NewDisk()
	for _, name := range slices.Sorted(maps.Keys(names)) {
		c := names[name]
		keep := c.synced + rng.IntN(len(c.data)-c.synced+1)
		data := slices.Clone(c.data[:keep])
		if keep > c.synced && rng.IntN(2) == 0 {
			data[c.synced+rng.IntN(keep-c.synced)] ^= 1 << rng.IntN(8)
		}
		c = &fileContent{data: data, synced: len(data)}
		next.dir[name], next.durable[name] = c, c
	}
	return next
}

// lockDisk reserves the disk for one Replica until the result is closed.
func (d *Disk) lockDisk() (io.Closer, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.used || d.off {
		return nil, errors.New("the disk is in use by another replica")
	}
	d.used = true
	return (*diskLock)(d), nil
}

type diskLock Disk

func (r *diskLock) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.used = false
	return nil
}

// operate runs f under the lock, unless the disk is off.
func (d *Disk) operate(f func()) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.off {
		return errDiskOff
	}
	f()
	return nil
}

// Open implements fileSystem.
func (d *Disk) Open(name string, truncate bool) (file, error) {
	f := &diskFile{disk: d}
	err := d.operate(func() {
		if f.fileContent = d.dir[name]; f.fileContent == nil || truncate {
			f.fileContent = &fileContent{}
			d.dir[name] = f.fileContent
		}
	})
	return f, err
}

// Rename implements fileSystem.
func (d *Disk) Rename(from, to string) error {
	return d.operate(func() {
		d.dir[to] = d.dir[from]
		delete(d.dir, from)
	})
}

// SyncDir implements fileSystem.
func (d *Disk) SyncDir() error { return d.operate(func() { d.durable = maps.Clone(d.dir) }) }

type diskFile struct {
	*fileContent
	disk *Disk
	pos  int
}

func (f *diskFile) Read(b []byte) (n int, err error) {
	err = f.disk.operate(func() {
		n = copy(b, f.data[min(f.pos, len(f.data)):])
		f.pos += n
	})
	if err == nil && n == 0 && len(b) > 0 {
		err = io.EOF
	}
	return n, err
}

func (f *diskFile) Write(b []byte) (int, error) {
	if err := f.disk.operate(func() { f.data = append(f.data, b...) }); err != nil {
		return 0, err
	}
	return len(b), nil
}

func (f *diskFile) Sync() error { return f.disk.operate(func() { f.synced = len(f.data) }) }

func (f *diskFile) Truncate(size int64) error {
	return f.disk.operate(func() {
		f.data = f.data[:min(int(size), len(f.data))]
		f.synced = min(f.synced, len(f.data))
	})
}

// Close never fails, because even a killed process closes its files.
func (f *diskFile) Close() error { return nil }
