package base

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// bootstrapAttr keeps mmdebstrap from leaving anything on the host.
//
// It gets SIGTERM when this process is killed. The signal follows the thread that started the
// command, so the caller must stay on that thread until the command ends.
//
// As root, it mounts the host's /dev/shm in its tree. In a mount namespace of its own, that mount
// ends with it, even after SIGKILL.
func bootstrapAttr() *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	probe := exec.Command("true")
	probe.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	if probe.Run() == nil { // refused to other users, and in many containers and chroots
		attr.Unshareflags = unix.CLONE_NEWNS
	}
	return attr
}

// detachMounts unmounts everything below dir, so that removing dir deletes no file of the host.
func detachMounts(dir string) error {
	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		for err == nil { // mounts can cover each other
			err = os.NewSyscallError("unmount "+path, unix.Unmount(path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW))
		}
		// EINVAL: not a mount point. EPERM: a process that may not unmount has mounted nothing.
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.EPERM) || errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	})
}
