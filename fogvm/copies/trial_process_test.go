package copies_test

import (
	"context"
	"io"
	"strings"
	"sync"
	"syscall"

	"github.com/formthefog/formation/fogvm/copies/disklog"
)

// process is one run of formd or of a shim, and its view of the node's files. Once it is killed, it
// changes no file and its locks are free. Its goroutines then end on their own.
type process struct {
	fs     disklog.FS
	ctx    context.Context // ends with the process
	cancel context.CancelFunc
	// before runs ahead of each change of a file, and may kill the process. If it returns false, the
	// change is left out.
	before func(op, path string) bool

	mu    sync.Mutex
	locks map[io.Closer]bool
}

func newProcess(fs disklog.FS, before func(op, path string) bool) *process {
	p := &process{fs: fs, before: before, locks: map[io.Closer]bool{}}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	return p
}

func (p *process) isAlive() bool { return p.ctx.Err() == nil }

func (p *process) kill() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cancel()
	for lock := range p.locks {
		lock.Close()
	}
	clear(p.locks)
}

func whileAlive[T any](p *process, do func() (T, error)) (result T, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isAlive() {
		return result, syscall.EIO
	}
	return do()
}

func (p *process) change(op, path string, do func() error) error {
	if p.isAlive() && !p.before(op, path) {
		return nil
	}
	_, err := whileAlive(p, func() (any, error) { return nil, do() })
	return err
}

func (p *process) Open(path string, create bool) (disklog.File, error) {
	f, err := whileAlive(p, func() (disklog.File, error) { return p.fs.Open(path, create) })
	if err != nil {
		return nil, err
	}
	return &processFile{f, p, strings.TrimSuffix(path, disklog.TempSuffix)}, nil
}

func (p *process) Rename(from, to string) error {
	return p.change("rename", to, func() error { return p.fs.Rename(from, to) })
}

func (p *process) Remove(path string) error {
	return p.change("remove", path, func() error { return p.fs.Remove(path) })
}

func (p *process) Mkdir(path string) error {
	return p.change("mkdir", path, func() error { return p.fs.Mkdir(path) })
}

func (p *process) SyncDir(dir string) error {
	return p.change("sync", dir, func() error { return p.fs.SyncDir(dir) })
}

func (p *process) List(dir string) ([]string, error) { return p.fs.List(dir) }
func (p *process) Free(dir string) (int64, error)    { return p.fs.Free(dir) }

func (p *process) Lock(path string) (io.Closer, error) {
	return whileAlive(p, func() (io.Closer, error) {
		lock, err := p.fs.Lock(path)
		if err == nil {
			p.locks[lock] = true
		}
		return lock, err
	})
}

type processFile struct {
	disklog.File
	p    *process
	path string
}

func (f *processFile) ReadAt(data []byte, off int64) (int, error) {
	return whileAlive(f.p, func() (int, error) { return f.File.ReadAt(data, off) })
}

func (f *processFile) WriteAt(data []byte, off int64) (n int, err error) {
	err = f.p.change("write", f.path, func() (err error) {
		n, err = f.File.WriteAt(data, off)
		return err
	})
	return n, err
}

func (f *processFile) Truncate(size int64) error {
	return f.p.change("truncate", f.path, func() error { return f.File.Truncate(size) })
}

func (f *processFile) Punch(off, n int64) error {
	return f.p.change("punch", f.path, func() error { return f.File.Punch(off, n) })
}

func (f *processFile) Sync() error { return f.p.change("sync", f.path, f.File.Sync) }
