package memfs

import (
	"bytes"
	"io"
	"io/fs"
	"maps"
	"slices"
	"syscall"

	"github.com/formthefog/formation/fogvm/copies/disklog"
)

const (
	sectorSize = 512
	pageSize   = 4096
)

// content is a sparse file. Its pages are never modified, so contents can share them.
type content struct {
	size    int64
	pages   map[int64][]byte
	numbers []int64 // of the pages, sorted
}

func newContent() content { return content{pages: map[int64][]byte{}} }

func (c *content) clone() content {
	return content{c.size, maps.Clone(c.pages), slices.Clone(c.numbers)}
}

// change is a write of data, a hole of n bytes, or a new size.
type change struct {
	off, n  int64
	data    []byte
	resizes bool // to off
}

func (c *content) apply(ch change) {
	switch {
	case ch.resizes:
		if ch.off < c.size {
			c.punch(ch.off, c.size+pageSize)
		}
		c.size = ch.off
	case ch.data == nil:
		c.punch(ch.off, ch.off+ch.n)
	default:
		c.write(ch.data, ch.off)
		c.size = max(c.size, ch.off+ch.n)
	}
}

// applyPart applies the sectors of a write, or the halves of a hole, for which keeps returns true.
func (c *content) applyPart(ch change, keeps func() bool) {
	if ch.resizes {
		if keeps() {
			c.apply(ch)
		}
		return
	}
	step := int64(sectorSize)
	if ch.data == nil {
		step = (ch.n/2/sectorSize + 1) * sectorSize
	}
	for off, end := ch.off, ch.off+ch.n; off < end; {
		part := change{off: off, n: min(end-off, step-off%sectorSize)}
		if ch.data != nil {
			part.data = ch.data[off-ch.off:][:part.n]
		}
		if keeps() {
			c.apply(part)
		}
		off += part.n
	}
}

// write keeps parts of p.
func (c *content) write(p []byte, off int64) {
	for len(p) > 0 {
		number, n := off/pageSize, min(int64(len(p)), pageSize-off%pageSize)
		page, old := p[:n], c.pages[number]
		if n < pageSize {
			page = make([]byte, pageSize)
			copy(page, old)
			copy(page[off%pageSize:], p[:n])
		}
		c.pages[number] = page
		if old == nil {
			i, _ := slices.BinarySearch(c.numbers, number)
			c.numbers = slices.Insert(c.numbers, i, number)
		}
		p, off = p[n:], off+n
	}
}

func (c *content) punch(off, end int64) {
	first, _ := slices.BinarySearch(c.numbers, off/pageSize)
	last, _ := slices.BinarySearch(c.numbers, (end+pageSize-1)/pageSize)
	var kept []int64
	for _, number := range c.numbers[first:last] {
		if from, to := max(off, number*pageSize), min(end, (number+1)*pageSize); to-from < pageSize {
			c.write(make([]byte, to-from), from)
			kept = append(kept, number)
		} else {
			delete(c.pages, number)
		}
	}
	c.numbers = slices.Replace(c.numbers, first, last, kept...)
}

type file struct {
	fs     *FS
	node   *node
	path   string
	closed bool
}

func (f *file) step(name string, off, n int64, do func(hookErr error) error) error {
	return f.fs.step(Op{name, f.path, off, n}, func(hookErr error) error {
		if f.closed {
			return fs.ErrClosed
		} else if off < 0 || n < 0 {
			return syscall.EINVAL
		}
		return do(hookErr)
	})
}

func (f *file) change(c change) {
	f.node.cached.apply(c)
	f.node.changes = append(f.node.changes, c)
	f.node.modified++
}

func (f *file) ReadAt(p []byte, off int64) (n int, err error) {
	err = f.step("read", off, int64(len(p)), func(error) error {
		c := &f.node.cached
		for n < len(p) && off < c.size {
			part := p[n:][:min(int64(len(p)-n), pageSize-off%pageSize, c.size-off)]
			if page := c.pages[off/pageSize]; page != nil {
				copy(part, page[off%pageSize:])
			} else {
				clear(part)
			}
			n, off = n+len(part), off+int64(len(part))
		}
		if n < len(p) {
			return io.EOF
		}
		return nil
	})
	return n, err
}

// WriteAt writes as much as fits.
func (f *file) WriteAt(p []byte, off int64) (n int, err error) {
	err = f.step("write", off, int64(len(p)), func(error) (err error) {
		n = len(p)
		for number, free := off/pageSize, f.fs.free(); number*pageSize < off+int64(n); number++ {
			if f.node.cached.pages[number] == nil {
				if free -= pageSize; free < 0 {
					n, err = int(max(0, number*pageSize-off)), syscall.ENOSPC
				}
			}
		}
		if n > 0 {
			f.change(change{off: off, n: int64(n), data: bytes.Clone(p[:n])})
		}
		return err
	})
	return n, err
}

func (f *file) Truncate(size int64) error {
	return f.step("truncate", size, 0, func(error) error {
		f.change(change{off: size, resizes: true})
		return nil
	})
}

func (f *file) Punch(off, n int64) error {
	return f.step("punch", off, n, func(error) error {
		f.change(change{off: off, n: n})
		return nil
	})
}

func (f *file) Sync() error {
	return f.step("sync", 0, 0, func(hookErr error) error {
		for _, c := range f.node.changes {
			if hookErr == nil || c.data == nil {
				f.node.durable.apply(c)
			}
		}
		f.node.durable.size, f.node.changes = f.node.cached.size, nil
		return hookErr
	})
}

// DropCache shows what a failed sync has lost. It acts on the whole file, and only if that is synced.
func (f *file) DropCache(off, n int64) error {
	return f.step("", off, n, func(error) error {
		if len(f.node.changes) == 0 && n == 0 {
			f.node.cached = f.node.durable.clone()
		}
		return nil
	})
}

func (f *file) SeekData(off int64) (found int64, err error) {
	err = f.step("", off, 0, func(error) error {
		c := &f.node.cached
		found = disklog.NoData
		if i, _ := slices.BinarySearch(c.numbers, off/pageSize); i < len(c.numbers) && off < c.size {
			found = max(off, c.numbers[i]*pageSize)
		}
		return nil
	})
	return found, err
}

func (f *file) SeekHole(off int64) (found int64, err error) {
	err = f.step("", off, 0, func(error) error {
		c := &f.node.cached
		for found = off; found < c.size && c.pages[found/pageSize] != nil; {
			found = min(c.size, (found/pageSize+1)*pageSize)
		}
		return nil
	})
	return found, err
}

func (f *file) Stat() (info disklog.Info, err error) {
	err = f.step("", 0, 0, func(error) error {
		info = disklog.Info{Size: f.node.cached.size, Identity: disklog.Identity{Inode: f.node.inode}, Modified: f.node.modified}
		return nil
	})
	return info, err
}

func (f *file) Close() error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.closed = true
	return nil
}
