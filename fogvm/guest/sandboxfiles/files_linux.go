// Package sandboxfiles carries out the calls about a sandbox's files, in its guest.
//
// A write replaces a file whole or not at all, and a change is on the disk when its call ends. The calls have the agent's
// rights; an account only owns what they create.
package sandboxfiles

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/sandboxwire"
)

// metadataPrefix begins the names of the extended attributes that hold a file's metadata.
const metadataPrefix = "user.e2b."

// Files serves the calls of one account.
type Files struct {
	Accounts login.Accounts
	As       login.Account
	Dir      string // where relative paths start
}

// Resolve makes a path absolute. A leading ~ is the account's home.
func (f Files) Resolve(path string) string {
	if path == "~" || strings.HasPrefix(path, "~/") {
		return filepath.Join(f.As.Home, path[1:])
	} else if filepath.IsAbs(path) {
		return filepath.Clean(path)
	}
	return filepath.Join(f.Dir, path)
}

// Serve carries out a call, and writes all its events but the last.
func (f Files) Serve(call sandboxwire.Call, body io.Reader, out io.Writer) (err error) {
	path := f.Resolve(call.Path)
	if call.Path == "" && call.Op != sandboxwire.List { // otherwise an unset variable would remove the home
		return sandboxwire.Invalid.Errorf("%s: the path is empty", call.Op)
	}
	switch call.Op {
	case sandboxwire.Read:
		return sendContent(path, out)
	case sandboxwire.List:
		return f.sendTree(path, call.Number, out)
	case sandboxwire.Remove:
		return cmp.Or(os.RemoveAll(path), syncFolderOf(path))
	case sandboxwire.Stat:
	case sandboxwire.MakeDir:
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			return sandboxwire.Exists.Errorf("the folder %s already exists", path)
		}
		err = cmp.Or(f.makeFolders(path), syncFolderOf(path))
	case sandboxwire.Move:
		source := path
		path = f.Resolve(call.Target)
		if _, err = os.Lstat(source); err == nil {
			err = cmp.Or(f.makeFolders(filepath.Dir(path)), os.Rename(source, path), syncFolderOf(path))
		}
	case sandboxwire.Write:
		err = f.replaceFile(path, body, call.Metadata)
	default:
		err = sandboxwire.Unimplemented.Errorf("the sandbox's node does not know the call %.40q; run form node upgrade", call.Op)
	}
	if err != nil {
		return err
	}
	return f.sendEntry(path, out)
}

func sendContent(path string, out io.Writer) error {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK|unix.O_NOCTTY, 0) // a FIFO would block
	if err != nil {
		return err
	}
	defer file.Close() // read-only
	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
		return cmp.Or(err, sandboxwire.Invalid.Errorf("%s is not a regular file", path))
	}
	return sandboxwire.SendData(out, guestwire.FrameStdout, file)
}

func (f Files) sendTree(dir string, depth int, out io.Writer) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		err := f.sendEntry(path, out)
		if err == nil && e.IsDir() && depth > 1 {
			err = f.sendTree(path, depth-1, out)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // a program may delete files meanwhile
			return err
		}
	}
	return err
}

func (f Files) makeFolders(path string) error {
	info, err := os.Stat(path)
	if err == nil && !info.IsDir() {
		return sandboxwire.Invalid.Errorf("%s exists, and is not a folder", path)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err = cmp.Or(f.makeFolders(filepath.Dir(path)), os.Mkdir(path, 0o755)); errors.Is(err, fs.ErrExist) {
		return nil // another call was faster
	} else if err != nil {
		return err
	}
	return os.Lchown(path, f.As.UID, f.As.GID)
}

// replaceFile keeps the owner and the mode of an existing file, and writes through a link.
func (f Files) replaceFile(path string, content io.Reader, metadata map[string]string) error {
	mode, uid, gid := fs.FileMode(0o644), f.As.UID, f.As.GID
	if info, err := os.Stat(path); err == nil {
		if !info.Mode().IsRegular() {
			return sandboxwire.Invalid.Errorf("%s exists, and is not a regular file", path)
		}
		owner := info.Sys().(*syscall.Stat_t)
		mode, uid, gid = info.Mode().Perm(), int(owner.Uid), int(owner.Gid)
		if path, err = filepath.EvalSymlinks(path); err != nil {
			return err
		}
	} else if err := f.makeFolders(filepath.Dir(path)); err != nil {
		return err
	}
	file, err := os.CreateTemp(filepath.Dir(path), ".upload-")
	if err != nil {
		return err
	}
	_, err = io.Copy(file, content)
	for name, value := range metadata {
		err = cmp.Or(err, os.NewSyscallError("set the metadata "+name, unix.Fsetxattr(int(file.Fd()), metadataPrefix+name, []byte(value), 0)))
	}
	if err = cmp.Or(err, file.Chown(uid, gid), file.Chmod(mode), file.Sync(), file.Close()); err == nil {
		err = os.Rename(file.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(file.Name()))
	}
	return syncFolderOf(path)
}

// syncFolderOf makes the change of a name durable. The file system's journal then also has the new folders above it.
func syncFolderOf(path string) error {
	folder, err := os.Open(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		return nil // nothing has changed there
	} else if err != nil {
		return err
	}
	return cmp.Or(folder.Sync(), folder.Close())
}

var entryTypes = map[fs.FileMode]string{0: "FILE_TYPE_FILE", fs.ModeDir: "FILE_TYPE_DIRECTORY", fs.ModeSymlink: "FILE_TYPE_SYMLINK"}

func (f Files) sendEntry(path string, out io.Writer) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	e := sandboxwire.Entry{
		Name: info.Name(), Type: entryTypes[info.Mode().Type()], Path: path, Size: info.Size(), Mode: uint32(info.Mode().Perm()), Permissions: info.Mode().String(),
		Owner: findName(f.Accounts.Passwd, owner.Uid), Group: findName(f.Accounts.Group, owner.Gid), Modified: info.ModTime().UTC(), Metadata: loadMetadata(path),
	}
	if info.Mode().Type() == fs.ModeSymlink {
		if e.LinkTarget, err = os.Readlink(path); err != nil {
			return err
		} else if !filepath.IsAbs(e.LinkTarget) {
			e.LinkTarget = filepath.Join(filepath.Dir(path), e.LinkTarget)
		}
	}
	return guestwire.WriteJSON(out, sandboxwire.Event{Entry: &e})
}

// findName looks an ID up in the text of /etc/passwd or /etc/group.
func findName(table string, id uint32) string {
	number := strconv.Itoa(int(id))
	for line := range strings.Lines(table) {
		if fields := strings.Split(line, ":"); len(fields) > 2 && fields[2] == number {
			return fields[0]
		}
	}
	return number
}

// loadMetadata returns nil on a file system without extended attributes.
func loadMetadata(path string) map[string]string {
	buf, found := make([]byte, 4096), map[string]string{} // ext4 keeps a file's attributes in one block
	n, err := unix.Llistxattr(path, buf)
	if err != nil {
		return nil
	}
	for attribute := range strings.SplitSeq(string(buf[:n]), "\x00") {
		if name, ok := strings.CutPrefix(attribute, metadataPrefix); ok {
			if n, err := unix.Lgetxattr(path, attribute, buf); err == nil {
				found[name] = string(buf[:n])
			}
		}
	}
	return found
}
