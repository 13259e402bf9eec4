package build

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

const sysFlags = unix.MS_RDONLY | unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC

// hiddenInSys are the folders of /sys that reveal the host's firmware, or what its processes do.
var hiddenInSys = []string{
	"firmware", "devices/virtual/dmi", "devices/virtual/powercap", "kernel/debug", "kernel/tracing", "kernel/security", "fs/bpf", "fs/pstore",
}

// mountSys mounts a read-only /sys, where programs count processors and read their limits. A user
// namespace that shares the host's network may not mount sysfs, and binds the host's instead.
func mountSys(sys string) error {
	err := unix.Mount("sysfs", sys, "sysfs", sysFlags, "")
	if errors.Is(err, unix.EPERM) {
		if err = unix.Mount("/sys", sys, "", unix.MS_BIND|unix.MS_REC, ""); err == nil {
			err = unix.MountSetattr(unix.AT_FDCWD, sys, unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
		}
		if errors.Is(err, unix.ENOSYS) { // Linux 5.11 cannot make it read-only
			return unix.Unmount(sys, unix.MNT_DETACH)
		}
	}
	if err != nil {
		return err
	}
	for _, dir := range hiddenInSys {
		if err := unix.Mount("tmpfs", filepath.Join(sys, dir), "tmpfs", sysFlags, "size=4k,mode=0755"); ignoreErrno(err, unix.ENOENT) != nil {
			return err
		}
	}
	// Limits are only advice to the step, and a container around the build may forbid these mounts.
	return ignoreErrno(mountCgroups(filepath.Join(sys, "fs/cgroup")), unix.EPERM, unix.EACCES, unix.ENOENT, unix.ENODEV)
}

// mountCgroups shows only this process's cgroup, which is the root of its cgroup namespace.
func mountCgroups(dir string) error {
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return err
	}
	var hierarchies []string // of cgroup v1
	for line := range strings.Lines(string(own)) {
		if parts := strings.Split(line, ":"); len(parts) > 2 && parts[1] != "" && !strings.Contains(parts[1], "name=") {
			hierarchies = append(hierarchies, parts[1])
		}
	}
	var host unix.Statfs_t
	if len(hierarchies) == 0 || unix.Statfs("/sys/fs/cgroup", &host) == nil && host.Type == unix.CGROUP2_SUPER_MAGIC {
		if err := unix.Mount("tmpfs", dir, "tmpfs", sysFlags, "size=4k"); err != nil { // Linux refuses a file system on top of itself
			return err
		}
		return unix.Mount("cgroup2", dir, "cgroup2", sysFlags, "")
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", sysFlags&^unix.MS_RDONLY, "size=4k,mode=0755"); err != nil {
		return err
	}
	for _, controllers := range hierarchies {
		for name := range strings.SplitSeq(controllers, ",") {
			if err := os.Mkdir(filepath.Join(dir, name), 0o755); err != nil {
				return err
			}
			if err := unix.Mount("cgroup", filepath.Join(dir, name), "cgroup", sysFlags, controllers); err != nil {
				return err
			}
		}
	}
	return makeReadOnly(dir)
}
