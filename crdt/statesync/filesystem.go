package statesync

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/whole"
)

// fileSystem is the disk as the log uses it. Tests inject one that fails, tears writes and loses
// unsynced data.
type fileSystem interface {
	// Open opens or creates a file for reading and appending; with truncate it
	// starts empty.
	Open(name string, truncate bool) (file, error)
	Rename(from, to string) error
	// SyncDir makes creations and renames in the directory durable.
	SyncDir() error
}

// file is an open file of a fileSystem. Writes go to its end.
type file interface {
	io.ReadWriteCloser
	Sync() error
	Truncate(size int64) error
}

// osDir is a directory of the real file system.
type osDir string

func (d osDir) Open(name string, truncate bool) (file, error) {
	flag := os.O_RDWR | os.O_CREATE | os.O_APPEND
	if truncate {
		flag |= os.O_TRUNC
	}
	f, err := os.OpenFile(filepath.Join(string(d), name), flag, 0o600)
	if err != nil {
		return nil, err
	}
	return f, nil
}

func (d osDir) Rename(from, to string) error {
	return os.Rename(filepath.Join(string(d), from), filepath.Join(string(d), to))
}

func (d osDir) SyncDir() error { return whole.SyncDir(string(d)) }

// lockDir locks the directory against other processes.
func lockDir(dir string) (io.Closer, error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("%s is in use by another process: %w", dir, err), f.Close())
	}
	return f, nil
}

// readSmall reads up to limit bytes of a file. A missing file reads as empty.
func readSmall(fsys fileSystem, name string, limit int64) ([]byte, error) {
	f, err := fsys.Open(name, false)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(f, limit))
	return b, errors.Join(err, f.Close())
}

// errNotReplaced means that writeAtomic failed before it touched the file.
var errNotReplaced = errors.New("crdt: the file was not replaced")

// writeAtomic replaces a file so that a crash leaves the old or the new content. After an error
// that does not wrap errNotReplaced, the file may have either.
func writeAtomic(fsys fileSystem, name string, write func(io.Writer) error) error {
	tmp := name + ".tmp"
	f, err := fsys.Open(tmp, true)
	if err != nil {
		return fmt.Errorf("%w: %w", errNotReplaced, err)
	}
	err = write(f)
	if err == nil {
		err = f.Sync()
	}
	if err != nil { // a partial file would keep a full disk full
		err = errors.Join(err, f.Truncate(0))
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("%w: %w", errNotReplaced, err)
	}
	if err := fsys.Rename(tmp, name); err != nil {
		return err
	}
	return fsys.SyncDir()
}

// encodeChecked encodes a file that is kept next to the log: a CRC-32C (little endian uint32) of the
// rest, then v as canonical CBOR.
func encodeChecked(v any) ([]byte, error) {
	b, err := stmt.Marshal(v)
	return append(binary.LittleEndian.AppendUint32(nil, crc32.Checksum(b, castagnoli)), b...), err
}

// unmarshalChecked is the inverse of encodeChecked. name is for error messages.
func unmarshalChecked(name string, b []byte, v any) error {
	if len(b) < 4 || crc32.Checksum(b[4:], castagnoli) != binary.LittleEndian.Uint32(b) {
		return fmt.Errorf("%s is damaged", name)
	}
	if err := stmt.Unmarshal(b[4:], v); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// replaceFile is writeAtomic for content that is in memory.
func replaceFile(fsys fileSystem, name string, content []byte) error {
	return writeAtomic(fsys, name, func(w io.Writer) error {
		_, err := w.Write(content)
		return err
	})
}
