// Package logfile writes logs of bounded size, on hosts and in guests. A full disk loses output, but never
// stops the program that writes.
package logfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"syscall"
)

// RotatingFile is an append-only log of at most twice max bytes: PATH and its predecessor PATH.1.
// It is safe for concurrent use. A write that fails, as on a full disk, drops its bytes and returns
// no error, so the writing program never blocks. The next successful write logs how many were lost.
type RotatingFile struct {
	mu     sync.Mutex
	open   *LogOpener
	max    int64
	f      *os.File // nil after a failed rotation, and after Close
	size   int64
	lost   int64
	closed bool
}

// LogOpener opens or creates a log file, for reading and appending. With rotate, it first makes the
// present file the predecessor.
type LogOpener func(rotate bool) (*os.File, error)

// LogAt returns the LogOpener of a path. It creates files with mode 0640.
func LogAt(path string) LogOpener {
	return func(rotate bool) (*os.File, error) {
		if rotate {
			if err := os.Rename(path, path+".1"); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return nil, err
			}
		}
		return os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_RDWR, 0o640)
	}
}

// OpenRotatingFile is NewRotatingFile for a path.
func OpenRotatingFile(path string, max int64) (*RotatingFile, error) {
	return NewRotatingFile(LogAt(path), max)
}

// NewRotatingFile opens or creates the file. On a full disk, later writes retry.
func NewRotatingFile(open LogOpener, max int64) (*RotatingFile, error) {
	r := &RotatingFile{open: &open, max: max}
	if err := r.reopen(false); err != nil && !errors.Is(err, syscall.ENOSPC) {
		return nil, err
	}
	return r, nil
}

func (r *RotatingFile) reopen(rotate bool) error {
	if r.f != nil {
		r.f.Close()
		r.f = nil
	}
	f, err := (*r.open)(rotate)
	if err != nil {
		return fmt.Errorf("open log: %w", err)
	}
	info, err := f.Stat()
	if err != nil {
		f.Close()
		return fmt.Errorf("open log: %w", err)
	}
	r.f, r.size = f, info.Size()
	return nil
}

// Write appends p, and rotates first if p would exceed the limit. The only error is os.ErrClosed.
func (r *RotatingFile) Write(p []byte) (int, error) { return r.write(p, true) }

// Continue is Write without rotation, for the rest of a record that must stay in one file.
func (r *RotatingFile) Continue(p []byte) (int, error) { return r.write(p, false) }

func (r *RotatingFile) write(p []byte, mayRotate bool) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return 0, os.ErrClosed
	}
	if err := r.append(p, mayRotate); err != nil {
		r.lost += int64(len(p))
	}
	return len(p), nil
}

func (r *RotatingFile) append(p []byte, mayRotate bool) error {
	if r.f == nil {
		if err := r.reopen(false); err != nil {
			return err
		}
	}
	if r.lost > 0 {
		p = append(fmt.Appendf(nil, "\n[%d bytes of output lost]\n", r.lost), p...)
	}
	if mayRotate && r.size > 0 && r.size+int64(len(p)) > r.max {
		if err := r.reopen(true); err != nil {
			return err
		}
	}
	n, err := r.f.Write(p)
	r.size += int64(n)
	if err == nil {
		r.lost = 0
	}
	return err
}

// Close closes the file.
func (r *RotatingFile) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	if r.f == nil {
		return nil
	}
	err := r.f.Close()
	r.f = nil
	return err
}
