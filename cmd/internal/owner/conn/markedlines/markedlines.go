// Package markedlines keeps a program's own lines in a file that others edit too, such as /etc/hosts.
//
// Each line has its own mark. If an editor lost the closing mark of a block, removing that block would take the
// user's lines too.
//
// Guarantees: each such line ends with a comment that names its interface, and no other line is ever
// changed. The file is written only if it differs, and atomically. It keeps its mode, owner and
// SELinux label. A file that cannot be replaced, such as one that is mounted into a container, is
// overwritten in place.
//
// Not guaranteed: that an edit by another program in the same instant survives.
package markedlines

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/internal/whole"
)

// mark precedes the interface's name at the end of a line.
const mark = " # form net join: "

// File is a file with marked lines.
type File struct {
	Path string
	Lock string // a file that all writers lock, in a folder that ordinary users cannot enter
}

// Set replaces the lines of an interface. Without lines it only removes them.
func (f File) Set(name string, lines []string) error {
	for _, l := range lines {
		if strings.ContainsAny(l+name, "\r\n#") {
			return fmt.Errorf("%s: the line %.80q is not valid", f.Path, l)
		}
	}
	return f.edit(func(text string) string { return replaceLines(text, name, lines) })
}

// RemoveIf removes the lines of every interface for which gone returns true.
func (f File) RemoveIf(gone func(name string) bool) error {
	return f.edit(func(text string) string {
		var b strings.Builder
		for line := range strings.Lines(text) {
			if name, marked := nameOf(line); !marked || !gone(name) {
				b.WriteString(line)
			}
		}
		return b.String()
	})
}

func nameOf(line string) (name string, marked bool) {
	_, name, marked = strings.Cut(line, mark)
	return strings.TrimSpace(name), marked
}

// replaceLines puts lines where the interface's first line was, or else at the end.
func replaceLines(text, name string, lines []string) string {
	var b strings.Builder
	write := func() {
		for _, l := range lines {
			b.WriteString(l + mark + name + "\n")
		}
		lines = nil
	}
	for line := range strings.Lines(text) {
		if of, marked := nameOf(line); marked && of == name {
			write()
		} else {
			b.WriteString(line)
		}
	}
	if len(lines) > 0 && b.Len() > 0 && !strings.HasSuffix(b.String(), "\n") {
		b.WriteByte('\n')
	}
	write()
	return b.String()
}

func (f File) edit(change func(string) string) (err error) {
	lock, err := os.OpenFile(f.Lock, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", f.Lock, err)
	}
	old, err := os.ReadFile(f.Path)
	missing := errors.Is(err, fs.ErrNotExist)
	if err != nil && !missing {
		return err
	}
	switch text := change(string(old)); {
	case text == string(old):
		return nil
	case missing:
		return whole.Write(f.Path, []byte(text), 0o644)
	default:
		return rewriteFile(f.Path, []byte(text))
	}
}

func rewriteFile(link string, text []byte) error {
	path, err := filepath.EvalSymlinks(link)
	if err != nil {
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	const selinux = "security.selinux"
	label := make([]byte, 1024)
	size, noLabel := unix.Getxattr(path, selinux, label)
	err = whole.Write(path, text, info.Mode().Perm())
	if errors.Is(err, syscall.EBUSY) || errors.Is(err, syscall.EROFS) || errors.Is(err, fs.ErrPermission) {
		return overwriteFile(path, text)
	}
	if was, ok := info.Sys().(*syscall.Stat_t); err == nil && ok && (int(was.Uid) != os.Geteuid() || int(was.Gid) != os.Getegid()) {
		err = os.Chown(path, int(was.Uid), int(was.Gid))
	}
	if err == nil && noLabel == nil {
		if err = unix.Setxattr(path, selinux, label[:size], 0); errors.Is(err, unix.ENOTSUP) {
			return nil // the mount gives all of its files one label
		}
	}
	return err
}

// overwriteFile shortens the file only afterwards, so that no reader finds it empty.
func overwriteFile(path string, text []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	if _, err = f.Write(text); err == nil {
		err = errors.Join(f.Truncate(int64(len(text))), f.Sync())
	}
	return errors.Join(err, f.Close())
}
