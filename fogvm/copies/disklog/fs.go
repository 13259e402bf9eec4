package disklog

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"path/filepath"
)

// FS is the part of a file system that copies need. A change of a folder is durable after SyncDir,
// and a change of a file after File.Sync. Errors for missing files match fs.ErrNotExist.
type FS interface {
	// Open opens a file for reading and writing. With create, it first creates a missing file.
	Open(path string, create bool) (File, error)
	Rename(from, to string) error
	// Remove removes a file or an empty folder.
	Remove(path string) error
	// Mkdir creates one folder, or fails with fs.ErrExist.
	Mkdir(path string) error
	// List returns the sorted names in a folder.
	List(dir string) ([]string, error)
	SyncDir(dir string) error
	// Lock creates the file if needed, and locks it until Close or the end of the process. It fails
	// with ErrBusy if the file is locked.
	Lock(path string) (io.Closer, error)
	// Free returns how many more bytes fit into a folder.
	Free(dir string) (int64, error)
}

// File is an open sparse file. Its methods may be called concurrently.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Truncate(size int64) error
	// Punch makes a range read as zeros, and frees its space if it can. The size stays.
	Punch(off, n int64) error
	// Sync makes the content and the size durable. After an error, the unsynced writes may be lost
	// even if a later Sync succeeds.
	Sync() error
	// DropCache makes the next read of a synced range come from the device. n = 0 means the rest.
	DropCache(off, n int64) error
	// SeekData returns the first offset from off on that is not in a hole, or NoData.
	SeekData(off int64) (int64, error)
	// SeekHole returns the first offset from off on that is in a hole or beyond the end.
	SeekHole(off int64) (int64, error)
	Stat() (Info, error)
}

// NoData is the result of File.SeekData if only holes follow.
const NoData = 1<<63 - 1

// Info describes a file.
type Info struct {
	Size     int64
	Identity Identity
	Modified int64 // changes with the content
}

// Identity tells a file from another one that has taken its name. A rename keeps it.
type Identity struct {
	Inode uint64 `json:"inode"`
	Born  int64  `json:"born"`
}

// TempSuffix ends the name of a file that WriteFile has not completed. A crash can leave one behind.
const TempSuffix = ".tmp"

// WriteFile replaces a small file atomically and durably. A nil FS means OS, here and below.
func WriteFile(fsys FS, path string, data []byte) error {
	fsys = cmp.Or(fsys, OS)
	temp := path + TempSuffix
	f, err := fsys.Open(temp, true)
	if err != nil {
		return err
	}
	if err = f.Truncate(0); err == nil {
		_, err = f.WriteAt(data, 0)
	}
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, fsys.Remove(temp))
	}
	if err := fsys.Rename(temp, path); err != nil {
		return err
	}
	return fsys.SyncDir(filepath.Dir(path))
}

// ReadFile returns the content of a small file.
func ReadFile(fsys FS, path string) ([]byte, error) {
	f, err := cmp.Or(fsys, OS).Open(path, false)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	data := make([]byte, info.Size)
	_, err = io.ReadFull(io.NewSectionReader(f, 0, info.Size), data)
	return data, err
}

// RemoveFile removes a file or an empty folder durably. A missing one is no error.
func RemoveFile(fsys FS, path string) error {
	fsys = cmp.Or(fsys, OS)
	err := fsys.Remove(path)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = fsys.SyncDir(filepath.Dir(path))
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// MakeDir creates a folder and its parents durably. An existing one is no error.
func MakeDir(fsys FS, dir string) error {
	fsys, dir = cmp.Or(fsys, OS), filepath.Clean(dir)
	parent := filepath.Dir(dir)
	err := fsys.Mkdir(dir)
	if errors.Is(err, fs.ErrNotExist) && parent != dir {
		if err = MakeDir(fsys, parent); err == nil {
			err = fsys.Mkdir(dir)
		}
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return fsys.SyncDir(parent)
}
