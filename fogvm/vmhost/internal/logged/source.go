package logged

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
)

// Source does for Disks everything that needs a path. It may be in another process, so that Disks can
// run without access to the file system. It returns a file only for opOpen.
type Source func(SourceRequest) (SourceReply, []*os.File, error)

// SourceRequest is one call of a Source.
type SourceRequest struct {
	Op   string `json:"op"`
	Path string `json:"path,omitempty"`
}

// SourceReply has the field that the request's Op names.
type SourceReply struct {
	Files    disklog.Files              `json:"files,omitzero"`
	Label    []byte                     `json:"label,omitempty"`
	Versions [disklog.Disks]fileVersion `json:"versions,omitzero"`
}

const (
	opFiles    = "files"
	opLabel    = "label"
	opVersions = "versions"
	opLock     = "lock"
	opUnlock   = "unlock"
	opOpen     = "open"     // Path
	opSyncDir  = "sync-dir" // Path
)

// fileVersion changes when a file is written or replaced. It is zero for a missing file.
type fileVersion struct {
	Device, Inode uint64
	Modified      int64
}

type folder struct {
	run string

	mu    sync.Mutex
	files disklog.Files
	lock  io.Closer // nil: the copy is not locked
}

// SourceOf returns the Source for the VM whose run directory is run. It does not trust its caller: it
// opens only existing files of that VM's copy, and only while it has the copy's lock.
func SourceOf(run string) Source { return (&folder{run: run}).answer }

func (f *folder) answer(r SourceRequest) (reply SourceReply, opened []*os.File, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch isLocked := f.lock != nil; {
	case r.Op == opLabel:
		reply.Label, err = disks.LabelOf(f.run)
	case r.Op == opVersions:
		for i, path := range disks.DiskPaths(f.run) {
			if st := new(unix.Stat_t); unix.Stat(path, st) == nil { // otherwise Attach fails, or the VM has no such disk
				reply.Versions[i] = fileVersion{uint64(st.Dev), st.Ino, st.Mtim.Nano()}
			}
		}
	case r.Op == opFiles && !isLocked:
		if reply.Files, err = disks.StartFiles(f.run); err == nil {
			f.files = reply.Files
		}
	case r.Op == opLock && !isLocked && f.files.Dir != "":
		f.lock, err = disklog.OS.Lock(f.files.LockPath())
	case r.Op == opUnlock && isLocked:
		err = f.lock.Close()
		f.lock, f.files = nil, disklog.Files{}
	case r.Op == opOpen && isLocked && slices.Contains(f.files.Paths(), r.Path):
		var file *os.File
		if file, err = os.OpenFile(r.Path, os.O_RDWR, 0); err == nil {
			opened = append(opened, file)
		}
	case r.Op == opSyncDir && isLocked && slices.ContainsFunc(f.files.Paths(), func(p string) bool { return filepath.Dir(p) == r.Path }):
		err = disklog.OS.SyncDir(r.Path)
	default:
		err = fmt.Errorf("the log of the disks may not %q %q now: %w", r.Op, r.Path, fs.ErrPermission)
	}
	return reply, opened, err
}

func (s Source) ask(op, path string) (SourceReply, error) {
	reply, _, err := s(SourceRequest{op, path})
	return reply, err
}

// sourceFS is the disklog.FS of a holder, which makes and removes no files.
type sourceFS struct{ Source }

func (s sourceFS) Open(path string, _ bool) (disklog.File, error) {
	_, files, err := s.Source(SourceRequest{opOpen, path})
	if err != nil {
		return nil, err
	}
	return disklog.FileOf(files[0]), nil
}

func (s sourceFS) SyncDir(dir string) error {
	_, err := s.ask(opSyncDir, dir)
	return err
}

func (s sourceFS) Lock(string) (io.Closer, error) {
	_, err := s.ask(opLock, "")
	return sourceLock(s), err
}

type sourceLock struct{ Source }

func (s sourceLock) Close() error {
	_, err := s.ask(opUnlock, "")
	return err
}

var errNotForHolders = fmt.Errorf("a running VM cannot change which files its copy has: %w", errors.ErrUnsupported)

func (sourceFS) Rename(string, string) error   { return errNotForHolders }
func (sourceFS) Remove(string) error           { return errNotForHolders }
func (sourceFS) Mkdir(string) error            { return errNotForHolders }
func (sourceFS) List(string) ([]string, error) { return nil, errNotForHolders }
func (sourceFS) Free(string) (int64, error)    { return 0, errNotForHolders }
