package build

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	contfs "github.com/containerd/continuity/fs"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/store/formfile"
)

// openMounts creates a command's mounts, detached, while the host's files are still visible. They
// are attached after the root changes, when the image's links cannot lead outside.
func (m *mountedStack) openMounts(mounts []mountRequest, userns bool) error {
	for i := range mounts {
		req := &mounts[i]
		source, err := makeMountSource(req, m.path("mount"+strconv.Itoa(i)), userns)
		if err != nil {
			return err
		}
		req.fd, err = unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_SYMLINK_NOFOLLOW)
		if errors.Is(err, unix.ENOENT) {
			return inputErrorf("RUN --mount of %s: the source has no such file", req.Source)
		} else if err != nil {
			return fmt.Errorf("%w: mount %s: %w", errHost, req.Target, err)
		}
	}
	return nil
}

// makeMountSource returns the path of a mount's content. free is an unused path on a tmpfs.
func makeMountSource(req *mountRequest, free string, userns bool) (string, error) {
	switch req.Type {
	case formfile.MountCache:
		return req.Dir, nil
	case formfile.MountTmpfs:
		if err := os.Mkdir(free, 0o700); err != nil {
			return "", err
		}
		return free, unix.Chmod(free, 0o1777)
	case formfile.MountSecret:
		if err := os.WriteFile(free, req.Content, 0o600); err != nil {
			return "", err
		}
		return free, errors.Join(os.Chown(free, req.UID, req.GID), unix.Chmod(free, req.Mode&0o777))
	}
	view, err := mountWritable(req.Stack, req.Dir, userns) // writes go to a folder that is thrown away
	if err != nil {
		return "", err
	}
	return contfs.RootPath(view.path("root"), "/"+req.Source)
}

// attachMounts puts the mounts of openMounts in their places, outer ones first.
func (l *loans) attachMounts(mounts []mountRequest, dir string) error {
	for i := range mounts {
		if !path.IsAbs(mounts[i].Target) {
			mounts[i].Target = path.Join(dir, mounts[i].Target)
		}
	}
	slices.SortStableFunc(mounts, func(a, b mountRequest) int { return strings.Compare(a.Target, b.Target) })
	for _, m := range mounts {
		if err := l.attachMount(m); err != nil {
			return inputErrorf("RUN cannot mount %s: %v", m.Target, err)
		}
	}
	for _, m := range mounts { // last, because a read-only mount may contain another's mount point
		if m.ReadOnly {
			if err := makeReadOnly(m.Target); err != nil {
				return fmt.Errorf("%w: make %s read-only: %w", errHost, m.Target, err)
			}
		}
	}
	return nil
}

func (l *loans) attachMount(m mountRequest) error {
	defer unix.Close(m.fd)
	var st unix.Stat_t
	if err := unix.Fstat(m.fd, &st); err != nil {
		return err
	}
	target, err := contfs.RootPath("/", m.Target) // also follows dangling links
	if err != nil {
		return err
	}
	if err := l.makeMountPoint(target, st.Mode&unix.S_IFMT == unix.S_IFDIR); err != nil {
		return err
	}
	if err := unix.MoveMount(m.fd, "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH); errors.Is(err, unix.EINVAL) {
		return errors.New("one of source and target is a folder, and the other is a file")
	} else if err != nil {
		return err
	}
	l.undo = append(l.undo, func() error {
		return ignoreErrno(unix.Unmount(target, unix.MNT_DETACH), unix.ENOENT, unix.EINVAL) // the step may have moved its parent
	})
	return nil
}

// makeMountPoint creates a missing file or folder with its parents. They are removed after the
// step, unless the step has put files into them.
func (l *loans) makeMountPoint(name string, isDir bool) error {
	_, err := os.Lstat(name)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := l.makeMountPoint(path.Dir(name), true); err != nil {
		return err
	}
	l.undo = append(l.undo, func() error { return ignoreErrno(os.Remove(name), unix.ENOTEMPTY, unix.ENOENT, unix.EROFS) })
	if isDir {
		return os.Mkdir(name, 0o755)
	}
	return os.WriteFile(name, nil, 0o644)
}

func ignoreErrno(err error, harmless ...unix.Errno) error {
	if errno, ok := errors.AsType[unix.Errno](err); ok && slices.Contains(harmless, errno) {
		return nil
	}
	return err
}

// makeReadOnly keeps the other flags of a mount, which a user namespace may not clear.
func makeReadOnly(target string) error {
	var st unix.Statfs_t
	if err := unix.Statfs(target, &st); err != nil {
		return err
	}
	kept := uintptr(st.Flags) & (unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC)
	return unix.Mount("", target, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY|kept, "")
}

func startLoopback() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	req, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	req.SetUint16(unix.IFF_UP)
	return unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, req)
}
