package guest

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guest/written"
	"github.com/formthefog/formation/fogvm/guestwire"
)

const (
	newRoot    = "/newroot"
	diskMount  = "/disk"
	layerMount = "/layers"
)

// mountKernel mounts /proc, /sys and /dev, which are empty folders in the initramfs.
func mountKernel() error {
	for _, m := range []struct{ kind, at string }{{"proc", "/proc"}, {"sysfs", "/sys"}, {"devtmpfs", "/dev"}} {
		if err := os.MkdirAll(m.at, 0o755); err != nil {
			return err
		}
		err := unix.Mount(m.kind, m.at, m.kind, unix.MS_NOSUID, "")
		if err != nil && !errors.Is(err, unix.EBUSY) {
			return fmt.Errorf("mount %s: %w", m.at, err)
		}
	}
	return nil
}

// loadModules loads the modules of ModuleList in order, and skips those already in the kernel. It
// continues after a failure and returns all errors: their effect, such as no disk, shows later.
func loadModules() error {
	list, err := os.ReadFile(guestwire.ModuleList)
	if err != nil {
		return fmt.Errorf("read module list: %w", err)
	}
	var errs []error
	for line := range strings.SplitSeq(string(list), "\n") {
		name := strings.TrimSpace(line)
		if name == "" || strings.HasPrefix(name, "#") {
			continue
		}
		if !filepath.IsAbs(name) {
			name = filepath.Join(filepath.Dir(guestwire.ModuleList), name)
		}
		if err := loadModule(name); err != nil {
			errs = append(errs, fmt.Errorf("load %s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}

func loadModule(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	err = unix.FinitModule(int(f.Fd()), "", 0)
	if errors.Is(err, unix.EEXIST) {
		return nil
	}
	return err
}

// findDisks maps serial to device for the virtio disks whose driver is up. sys is the sysfs mount.
//
// Behind a gate, it finds the devices that the gate has mapped instead. Their serials follow from signed
// statements, and not from the host.
func findDisks(sys string) (map[string]string, error) {
	pattern, serialFile, prefix := "block/vd*", "/serial", ""
	if behindGate {
		pattern, serialFile, prefix = "block/dm-*", "/dm/name", guestwire.MappedPrefix
	}
	files, err := filepath.Glob(filepath.Join(sys, pattern, serialFile))
	if err != nil {
		return nil, err
	}
	found := map[string]string{}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		if serial, ok := strings.CutPrefix(strings.TrimSpace(string(text)), prefix); ok && serial != "" {
			found[serial] = "/dev/" + filepath.Base(strings.TrimSuffix(file, serialFile))
		}
	}
	return found, nil
}

// countBusDisks counts the virtio disks on the PCI bus, including those without a driver yet.
func countBusDisks(sys string) (int, error) {
	devices, err := filepath.Glob(filepath.Join(sys, "bus/pci/devices/*"))
	if err != nil {
		return 0, err
	}
	count := 0
	for _, d := range devices {
		vendor, err1 := os.ReadFile(filepath.Join(d, "vendor"))
		device, err2 := os.ReadFile(filepath.Join(d, "device"))
		if err := errors.Join(err1, err2); err != nil {
			return 0, err
		}
		switch strings.TrimSpace(string(vendor)) + strings.TrimSpace(string(device)) {
		case "0x1af40x1001", "0x1af40x1042": // before and since virtio 1.0
			count++
		}
	}
	return count, nil
}

// waitForDisks waits until all disks on the bus have a device. There must be no fewer than least,
// including the writable disk and a layer. Drivers probe asynchronously, and a missing layer would
// give a wrong root.
func waitForDisks(sys string, least int, limit time.Duration) (map[string]string, error) {
	deadline := time.Now().Add(limit)
	for {
		want, err := countBusDisks(sys)
		if err != nil {
			return nil, err
		}
		want = max(want, least)
		found, err := findDisks(sys)
		if err != nil {
			return nil, err
		}
		layers := layerSerials(found)
		hasFirstLayer := len(layers) > 0 && strings.HasPrefix(layers[0], guestwire.LayerSerial(0))
		if found[guestwire.DiskSerial] != "" && hasFirstLayer && len(found) >= want {
			return found, nil
		}
		if time.Now().After(deadline) {
			return nil, fmt.Errorf("disks missing after %s: have %v, %d on the bus", limit, found, want)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// layerSerials returns the serials of the layers, the topmost first.
func layerSerials(found map[string]string) []string {
	serials := slices.Sorted(maps.Keys(found))
	return slices.DeleteFunc(serials, func(s string) bool { return !strings.HasPrefix(s, guestwire.LayerSerialPrefix) })
}

func mountLayers(found map[string]string) (layers layerMounts, err error) {
	for i, s := range layerSerials(found) {
		at := filepath.Join(layerMount, fmt.Sprintf("%02d", i))
		if err := mountAt(found[s], at, "squashfs", unix.MS_RDONLY, ""); err != nil {
			return layers, err
		}
		if strings.Contains(s, guestwire.ToolboxMark) {
			layers.toolbox = append(layers.toolbox, at)
		} else {
			layers.root = append(layers.root, at)
		}
	}
	if !layers.isImage() {
		return layers, nil
	}
	const skeleton = layerMount + "/skeleton"
	layers.root = append(layers.root, skeleton)
	return layers, makeSkeleton(skeleton)
}

// mountRoot stacks the layers under the writable disk at newRoot. It first cleans up after the
// previous boot, while nothing uses the disk. A failed cleanup does not stop the boot.
func mountRoot(found map[string]string, lowers []string, log *slog.Logger) error {
	if err := mountWritable(found[guestwire.DiskSerial], diskMount, 0, log); err != nil {
		return err
	}
	if !behindGate {
		if err := diskReserve.release("/sys", found[guestwire.DiskSerial]); err != nil {
			log.Warn("cannot use the disk's reserve; a full disk may not boot", "err", err)
		}
	}
	upper, work := filepath.Join(diskMount, written.UpperFolder), filepath.Join(diskMount, "work")
	for _, d := range []string{upper, work} {
		if err := os.MkdirAll(d, 0o755); err != nil {
			return err
		}
	}
	if err := emptyTmp(upper); err != nil {
		log.Warn("cannot empty /tmp", "err", err)
	}
	if err := fitDisk(diskMount, describePack(lowers, layerSerials(found)), nil); errors.Is(err, written.ErrUnfit) {
		return err
	} else if err != nil {
		log.Warn("cannot fit the disk to the pack's files", "err", err)
	}
	return mountOverlay(lowers, upper, work, newRoot)
}

// mountWritable mounts a writable disk, and enlarges its file system to the device.
func mountWritable(device, at string, flags uintptr, log *slog.Logger) error {
	if behindGate { // which has enlarged it, and keeps it mounted
		return mountAt(device, at, "btrfs", unix.MS_NOATIME|flags, "")
	}
	if err := mountAt(device, at, "ext4", unix.MS_NOATIME|flags, ""); err != nil {
		return err
	}
	if err := growFileSystem("/sys", device, at); err != nil {
		log.Warn("cannot enlarge the disk's file system", "at", at, "err", err)
	}
	return nil
}

func mountOverlay(lowers []string, upper, work, at string) error {
	// Turn off redirects, metadata-only copies, index and xino. The upper folder must be readable
	// as a layer of its own, and with any of the four the kernel refuses other lower layers later.
	options := fmt.Sprintf("lowerdir=%s,upperdir=%s,workdir=%s,redirect_dir=off,metacopy=off,index=off,xino=off",
		strings.Join(lowers, ":"), upper, work)
	return mountAt("overlay", at, "overlay", 0, options)
}

func mountAt(source, at, kind string, flags uintptr, options string) error {
	if err := os.MkdirAll(at, 0o755); err != nil {
		return err
	}
	if err := unix.Mount(source, at, kind, flags, options); err != nil {
		return fmt.Errorf("mount %s (%s) on %s: %w", source, kind, at, err)
	}
	return nil
}

// switchRoot makes newRoot the root and frees the initramfs. The layers stay
// mounted under the overlay; the disk moves to guestwire.DiskHome.
func switchRoot(layers layerMounts) error {
	if err := mountRun(layers); err != nil {
		return err
	}
	if err := errors.Join(os.MkdirAll(guestwire.DisksHome, 0o755), os.Mkdir(guestwire.DiskHome, 0o700)); err != nil {
		return err
	}
	moves := [][2]string{{diskMount, guestwire.DiskHome}} // moves on with /dev
	for _, m := range []string{"/proc", "/sys", "/dev"} {
		if err := os.MkdirAll(newRoot+m, 0o755); err != nil {
			return err
		}
		moves = append(moves, [2]string{m, newRoot + m})
	}
	for _, m := range moves {
		if err := unix.Mount(m[0], m[1], "", unix.MS_MOVE, ""); err != nil {
			return fmt.Errorf("move mount %s: %w", m[0], err)
		}
	}
	emptyInitramfs(layers.isImage())
	if err := unix.Chdir(newRoot); err != nil {
		return err
	}
	if err := unix.Mount(".", "/", "", unix.MS_MOVE, ""); err != nil {
		return fmt.Errorf("move root: %w", err)
	}
	if err := unix.Chroot("."); err != nil {
		return fmt.Errorf("chroot: %w", err)
	}
	return unix.Chdir("/")
}

// emptyInitramfs frees the memory of the initramfs, which is unreachable after switchRoot. It
// ignores errors, which only waste memory. keepAgent leaves /init: a deleted file cannot be mounted
// again, and each service of the VM needs it.
func emptyInitramfs(keepAgent bool) {
	_ = filepath.WalkDir("/", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return fs.SkipDir
		}
		if d.IsDir() {
			switch path {
			case newRoot, layerMount, diskMount, "/proc", "/sys", "/dev":
				return fs.SkipDir
			}
			return nil
		}
		if !keepAgent || path != "/init" {
			_ = os.Remove(path)
		}
		return nil
	})
}

// layerMounts are the folders where the layers are mounted, the topmost first.
type layerMounts struct {
	root    []string
	toolbox []string // empty unless the root is a container image
	agent   string   // this program, if it is not /init
}

func (l layerMounts) isImage() bool { return len(l.toolbox) > 0 }
