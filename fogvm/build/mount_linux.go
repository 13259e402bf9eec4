package build

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/store/formfile"
)

// errHost marks a limitation of this host, as opposed to a mistake in the Formfile.
var errHost = errors.New("cannot set up the sandbox")

// mountedStack is a stack in this process's private mount namespace. Each part is bound to a short
// name below one tmpfs, because mount options must fit in a page.
type mountedStack struct {
	dir    string   // the tmpfs
	lowers []string // relative to dir, topmost first, the base last
}

// mountStack makes the mount namespace private and mounts base and lowers.
func mountStack(s stack) (*mountedStack, error) {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return nil, fmt.Errorf("%w: make mounts private: %w", errHost, err)
	}
	if err := unix.Mount("tmpfs", s.Scratch, "tmpfs", unix.MS_NODEV|unix.MS_NOSUID, "mode=0755"); err != nil {
		return nil, fmt.Errorf("%w: mount tmpfs: %w", errHost, err)
	}
	m := &mountedStack{dir: s.Scratch}
	for i, l := range s.Lowers {
		if err := m.addLower(l, fmt.Sprintf("l%d", i), false); err != nil {
			return nil, err
		}
	}
	for i, layer := range s.Layers {
		st, err := os.Stat(layer)
		if err != nil {
			return nil, err
		}
		if err := m.addLower(layer, fmt.Sprintf("i%d", i), !st.IsDir()); err != nil {
			return nil, err
		}
	}
	return m, m.addLower(s.Base, "base", s.IsImage)
}

// addLower mounts a squashfs image or a directory below the ones so far.
func (m *mountedStack) addLower(from, name string, isImage bool) error {
	m.lowers = append(m.lowers, name)
	if !isImage {
		return bindDir(from, m.path(name))
	}
	if err := m.mkdir(name); err != nil {
		return err
	}
	return mountLoop(from, m.path(name))
}

func (m *mountedStack) path(name string) string { return filepath.Join(m.dir, name) }

func (m *mountedStack) mkdir(name string) error {
	if err := os.Mkdir(m.path(name), 0o755); err != nil {
		return fmt.Errorf("%w: %w", errHost, err)
	}
	return nil
}

func bindDir(from, at string) error {
	if err := os.Mkdir(at, 0o755); err != nil {
		return fmt.Errorf("%w: %w", errHost, err)
	}
	if err := unix.Mount(from, at, "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("%w: bind %s: %w", errHost, from, err)
	}
	return nil
}

// mountWritable mounts the whole stack at "root", with work's "upper" on top.
func mountWritable(s stack, work string, userns bool) (*mountedStack, error) {
	m, err := mountStack(s)
	if err != nil {
		return nil, err
	}
	if err := bindDir(work, m.path("d")); err != nil {
		return nil, err
	}
	opts := m.lowerOption() + ",upperdir=d/upper,workdir=d/work" + overlayOptions(userns)
	return m, m.mountOverlay("root", unix.MS_NODEV, opts)
}

// mountReadOnly mounts the whole stack, and returns its path.
func mountReadOnly(s stack, userns bool) (string, error) {
	m, err := mountStack(s)
	if err != nil {
		return "", err
	}
	if len(m.lowers) == 1 {
		return m.path(m.lowers[0]), nil
	}
	opts := m.lowerOption() + overlayOptions(userns)
	return m.path("low"), m.mountOverlay("low", unix.MS_RDONLY|unix.MS_NODEV, opts)
}

func (m *mountedStack) lowerOption() string { return "lowerdir=" + strings.Join(m.lowers, ":") }

// overlayOptions turns off features that would make a layer refer to lower files or depend on this
// host. A user namespace needs userxattr to mark deletions; that option implies the first two, and
// conflicts with naming them.
func overlayOptions(userns bool) string {
	if userns {
		return ",index=off,userxattr"
	}
	return ",redirect_dir=nofollow,metacopy=off,index=off"
}

func (m *mountedStack) mountOverlay(name string, flags uintptr, opts string) error {
	if err := m.mkdir(name); err != nil {
		return err
	}
	if err := os.Chdir(m.dir); err != nil {
		return err
	}
	err := unix.Mount("overlay", name, "overlay", flags, opts)
	if errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("%w: mount overlay: %w (the cache directory may be on an overlay itself, as in a container: choose another)", errHost, err)
	}
	if err != nil {
		return fmt.Errorf("%w: mount overlay: %w", errHost, err)
	}
	return nil
}

// mountLoop mounts a squashfs image read-only. The loop device is released with the mount, when
// this process's mount namespace ends.
func mountLoop(image, at string) error {
	f, err := os.Open(image)
	if err != nil {
		return err
	}
	defer f.Close()
	ctl, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("%w: %w", errHost, err)
	}
	defer ctl.Close()
	// Another process may take the free device first.
	for range 32 {
		n, err := unix.IoctlRetInt(int(ctl.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return fmt.Errorf("%w: get a loop device: %w", errHost, err)
		}
		err = tryLoop(n, f, at)
		if errors.Is(err, unix.EBUSY) {
			continue
		}
		return err
	}
	return fmt.Errorf("%w: no free loop device", errHost)
}

func tryLoop(n int, f *os.File, at string) error {
	name := fmt.Sprintf("/dev/loop%d", n)
	dev, err := os.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return fmt.Errorf("%w: %w", errHost, err)
	}
	defer dev.Close()
	cfg := unix.LoopConfig{Fd: uint32(f.Fd())}
	cfg.Info.Flags = unix.LO_FLAGS_AUTOCLEAR | unix.LO_FLAGS_READ_ONLY
	if err := unix.IoctlLoopConfigure(int(dev.Fd()), &cfg); err != nil {
		return fmt.Errorf("%w: configure %s: %w", errHost, name, err)
	}
	if err := unix.Mount(name, at, "squashfs", unix.MS_RDONLY|unix.MS_NODEV, ""); err != nil {
		return fmt.Errorf("%w: mount squashfs: %w", errHost, err)
	}
	return nil
}

// kernelDirs are the directories of / that no layer contains, not even a Dockerfile's.
var kernelDirs = []string{"proc", "sys", "dev"}

// enterRoot makes "root" the root directory, with a minimal /dev and a /proc that neither exposes
// nor changes the host. A Dockerfile's step also gets a read-only /sys. A Formfile's step gets an
// empty /tmp and /run, and r.hostDirs below lendDir.
func (m *mountedStack) enterRoot(r *runRequest) error {
	root := m.path("root")
	if err := mkdirsInRoot(root, kernelDirs); err != nil {
		return err
	}
	if err := m.mountDev(filepath.Join(root, "dev")); err != nil {
		return err
	}
	if err := unix.Mount("proc", filepath.Join(root, "proc"), "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return fmt.Errorf("%w: mount /proc: %w", errHost, err)
	}
	if err := maskProc(filepath.Join(root, "proc")); err != nil {
		return err
	}
	if r.Docker {
		if err := mountSys(filepath.Join(root, "sys")); err != nil {
			return fmt.Errorf("%w: mount /sys: %w", errHost, err)
		}
		return pivotRoot(root)
	}
	if err := mkdirsInRoot(root, formfile.VolatileDirs); err != nil {
		return err
	}
	for dir, mode := range map[string]string{"tmp": "mode=1777", "run": "mode=0755"} {
		if err := unix.Mount("tmpfs", filepath.Join(root, dir), "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, mode); err != nil {
			return fmt.Errorf("%w: mount /%s: %w", errHost, dir, err)
		}
	}
	at := filepath.Join(root, lendDir)
	if err := os.Mkdir(at, 0o755); err != nil {
		return err
	}
	for name, from := range r.hostDirs() {
		if err := bindDir(from, filepath.Join(at, name)); err != nil {
			return err
		}
	}
	return pivotRoot(root)
}

// enterForCopy makes "root" the root directory for a process that only writes files. It has no
// /proc, whose links lead outside. The volatile directories are read-only, so writes to them fail
// even through the image's symlinks.
func (m *mountedStack) enterForCopy() error {
	root := m.path("root")
	if err := mkdirsInRoot(root, formfile.VolatileDirs); err != nil {
		return err
	}
	for _, d := range formfile.VolatileDirs {
		if err := unix.Mount("tmpfs", filepath.Join(root, d), "tmpfs", unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV, "size=4k"); err != nil {
			return fmt.Errorf("%w: mount /%s: %w", errHost, d, err)
		}
	}
	return pivotRoot(root)
}

func pivotRoot(root string) error {
	if err := os.Chdir(root); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return fmt.Errorf("%w: pivot_root: %w", errHost, err)
	}
	if err := unix.Unmount(".", unix.MNT_DETACH); err != nil {
		return fmt.Errorf("%w: detach the host's root: %w", errHost, err)
	}
	return os.Chdir("/")
}

// mkdirsInRoot creates mount points before the root changes. It rejects a symlink, which would be
// followed on the host.
func mkdirsInRoot(root string, names []string) error {
	for _, name := range names {
		p := filepath.Join(root, name)
		st, err := os.Lstat(p)
		if errors.Is(err, os.ErrNotExist) {
			err = os.Mkdir(p, 0o755)
		} else if err == nil && !st.IsDir() {
			err = fmt.Errorf("/%s of the image is not a directory", name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (m *mountedStack) mountDev(dev string) error {
	if err := unix.Mount("tmpfs", dev, "tmpfs", unix.MS_NOSUID|unix.MS_NOEXEC, "mode=0755,size=64k"); err != nil {
		return fmt.Errorf("%w: mount /dev: %w", errHost, err)
	}
	for _, n := range []string{"null", "zero", "full", "random", "urandom", "tty"} {
		f, err := os.OpenFile(filepath.Join(dev, n), os.O_CREATE|os.O_EXCL, 0o666)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Close(), unix.Mount("/dev/"+n, f.Name(), "", unix.MS_BIND, "")); err != nil {
			return fmt.Errorf("%w: bind /dev/%s: %w", errHost, n, err)
		}
	}
	for _, d := range []string{"pts", "shm"} {
		if err := os.Mkdir(filepath.Join(dev, d), 0o755); err != nil {
			return err
		}
	}
	if err := unix.Mount("devpts", filepath.Join(dev, "pts"), "devpts", unix.MS_NOSUID|unix.MS_NOEXEC, "newinstance,ptmxmode=0666,mode=0620"); err != nil {
		return fmt.Errorf("%w: mount /dev/pts: %w", errHost, err)
	}
	if err := unix.Mount("tmpfs", filepath.Join(dev, "shm"), "tmpfs", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "mode=1777"); err != nil {
		return fmt.Errorf("%w: mount /dev/shm: %w", errHost, err)
	}
	for name, target := range map[string]string{
		"ptmx": "pts/ptmx", "fd": "/proc/self/fd", "stdin": "/proc/self/fd/0", "stdout": "/proc/self/fd/1", "stderr": "/proc/self/fd/2",
	} {
		if err := os.Symlink(target, filepath.Join(dev, name)); err != nil {
			return err
		}
	}
	return nil
}

// maskProc hides the files through which root without capabilities could read or change the host.
// It skips files that this kernel lacks.
func maskProc(proc string) error {
	for _, n := range []string{"kcore", "keys", "timer_list", "sched_debug", "latency_stats", "kmsg", "sysrq-trigger", "config.gz"} {
		err := unix.Mount("/dev/null", filepath.Join(proc, n), "", unix.MS_BIND, "")
		if err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("%w: mask /proc/%s: %w", errHost, n, err)
		}
	}
	for _, n := range []string{"sys", "bus", "fs", "irq", "scsi", "acpi", "driver", "asound"} {
		p := filepath.Join(proc, n)
		err := unix.Mount(p, p, "", unix.MS_BIND|unix.MS_REC, "")
		if errors.Is(err, unix.ENOENT) {
			continue
		}
		if err == nil {
			err = unix.Mount("", p, "", unix.MS_BIND|unix.MS_REMOUNT|unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, "")
		}
		if err != nil {
			return fmt.Errorf("%w: make /proc/%s read-only: %w", errHost, n, err)
		}
	}
	return nil
}
