package written

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
)

// packTime is the time of a pack's files, unless they come from a package or an image.
var packTime = time.Date(2025, time.January, 1, 0, 0, 0, 0, time.UTC)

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

// findDirectly is find for a path whose folders may be links. It follows none.
func (t tree) findDirectly(name string) (*entry, error) {
	if folder := path.Dir(name); folder != "/" {
		if parent, err := t.findDirectly(folder); parent == nil || !parent.IsDir() {
			return nil, err
		}
	}
	return t.find(name)
}

// eachBelow visits the entries below a folder, each folder before its content.
func (t tree) eachBelow(folder string, visit func(*entry) error) error {
	return t.eachIn(folder, func(name string) error {
		e, err := t.find(name)
		if e == nil {
			return err
		}
		if err := visit(e); err != nil || !e.IsDir() {
			return err
		}
		return t.eachBelow(name, visit)
	})
}

// eachIn visits the entries of a folder in any order. It reads no further than its visits get.
func (t tree) eachIn(folder string, visit func(name string) error) error {
	f, err := os.OpenFile(string(t)+folder, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if isAbsent(err) {
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	prefix := strings.TrimSuffix(folder, "/") + "/"
	for {
		names, err := f.Readdirnames(256)
		for _, name := range names {
			if err := visit(prefix + name); err != nil {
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
	return original{Inode: uint32(e.stat().Ino), Size: e.Size(), Modified: e.ModTime().UnixNano(), Access: e.access()}
}

// isBornSince reports whether the file was created at a time or later. A rename creates none.
func (e *entry) isBornSince(t time.Time) bool {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, e.file(), unix.AT_SYMLINK_NOFOLLOW, unix.STATX_BTIME, &st)
	return err == nil && st.Mask&unix.STATX_BTIME != 0 && !time.Unix(st.Btime.Sec, int64(st.Btime.Nsec)).Before(t)
}

// isWhiteout reports whether the entry stands for a deleted one of the pack.
func (e *entry) isWhiteout() bool { return e.Mode()&fs.ModeCharDevice != 0 && e.stat().Rdev == 0 }

func (e *entry) hasAttribute(name string) bool {
	_, err := unix.Lgetxattr(e.file(), name, nil)
	return err == nil
}

// isTransparent reports whether the entry is a folder through which a folder of the pack would show. A folder that a
// program has renamed, or deleted and made again, is opaque.
func (e *entry) isTransparent() bool { return e.IsDir() && !e.hasAttribute("trusted.overlay.opaque") }

// isCopyOf reports whether the entry has the size and time of the pack's. A write would have given it the present time.
func (e *entry) isCopyOf(o original) bool {
	return !e.IsDir() && e.Mode().Type() == o.Access.Mode.Type() && e.Size() == o.Size && e.ModTime().UnixNano() == o.Modified
}

// seemsCopied stands in for isCopyOf if the record does not describe the pack's file.
func (e *entry) seemsCopied() bool {
	return e.Mode().IsRegular() && e.ModTime().Equal(packTime) && e.hasAttribute("trusted.overlay.origin")
}

// digest is that of a guestwire.PackFile.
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
	}
	return e.Mode().Type().String(), nil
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
