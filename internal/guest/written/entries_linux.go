package written

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/protocol/guestwire"
)

// tree is a folder whose entries are named by absolute paths.
type tree string

// entry is a file, link or folder of a tree.
type entry struct {
	fs.FileInfo
	tree tree
	name string
}

// isAbsent reports whether an error means that there is no such entry. Programs remove files at any time.
func isAbsent(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR)
}

// find returns nil if there is no such entry. The folders above it must be no links.
func (t tree) find(name string) (*entry, error) {
	info, err := os.Lstat(string(t) + name)
	if isAbsent(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return &entry{info, t, name}, nil
}

// eachIn visits the entries of a folder in any order. It reads no further than its visits get.
func (t tree) eachIn(folder string, visit func(name string) error) error {
	f, err := os.Open(string(t) + folder)
	if isAbsent(err) {
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	for {
		names, err := f.Readdirnames(256)
		for _, name := range names {
			if err := visit(path.Join(folder, name)); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) || isAbsent(err) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

func (e *entry) file() string          { return string(e.tree) + e.name }
func (e *entry) stat() *syscall.Stat_t { return e.Sys().(*syscall.Stat_t) }

func (e *entry) access() access { return access{e.Mode(), e.stat().Uid, e.stat().Gid} }

func (e *entry) stamp() stamp {
	return stamp{Inode: e.stat().Ino, Size: e.Size(), Modified: e.ModTime().UnixNano()}
}

func (e *entry) original() original {
	return original{Size: e.Size(), Modified: e.ModTime().UnixNano(), Access: e.access()}
}

// isWhiteout reports whether the entry stands for a deleted one of the pack.
func (e *entry) isWhiteout() bool { return e.Mode()&fs.ModeCharDevice != 0 && e.stat().Rdev == 0 }

func (e *entry) hasAttribute(name string) bool {
	_, err := unix.Lgetxattr(e.file(), name, nil)
	return err == nil
}

// mergesWith reports whether the overlay shows the content of both folders. A folder that a program has deleted and
// made again is opaque.
func (e *entry) mergesWith(pack *entry) bool {
	return e.IsDir() && pack != nil && pack.IsDir() && !e.hasAttribute("trusted.overlay.opaque")
}

// isCopyOf reports whether the entry has the content of the pack's. Any write would have given it the present time.
func (e *entry) isCopyOf(o original) bool {
	return !e.IsDir() && e.Mode().Type() == o.Access.Mode.Type() && e.Size() == o.Size && e.ModTime().UnixNano() == o.Modified
}

// hasJournal reports whether SQLite keeps a part of the entry's content beside it. The entry is then no mere copy,
// whatever its time.
func (e *entry) hasJournal() bool {
	info, err := os.Lstat(e.file() + journalSuffix)
	return err == nil && info.Size() > 0
}

const journalSuffix = "-wal"

// digest is that of a guestwire.PackFile. For a folder it covers all that the folder contains.
func (e *entry) digest() (string, error) {
	switch {
	case e.Mode().IsRegular():
		f, err := os.Open(e.file())
		if err != nil {
			return "", err
		}
		defer f.Close()
		return guestwire.DigestOfContent(func(w io.Writer) (int64, error) { return io.Copy(w, f) })
	case e.Mode()&fs.ModeSymlink != 0:
		target, err := os.Readlink(e.file())
		return guestwire.DigestOfLink(target), err
	case !e.IsDir():
		return e.Mode().Type().String(), nil
	}
	children, err := os.ReadDir(e.file())
	if err != nil {
		return "", err
	}
	sum := sha256.New()
	for _, child := range children {
		info, err := child.Info()
		if err != nil {
			return "", err
		}
		digest, err := (&entry{info, e.tree, path.Join(e.name, child.Name())}).digest()
		if err != nil {
			return "", err
		}
		fmt.Fprintf(sum, "%q %s\n", child.Name(), digest)
	}
	return fmt.Sprintf("%x", sum.Sum(nil)), nil
}

// hasContentOf reports whether two entries that are no folders have equal content.
func (e *entry) hasContentOf(other *entry) (bool, error) {
	if e.IsDir() || e.Mode().Type() != other.Mode().Type() || e.Size() != other.Size() {
		return false, nil
	}
	own, err := e.digest()
	if err != nil {
		return false, err
	}
	theirs, err := other.digest()
	return own == theirs, err
}
