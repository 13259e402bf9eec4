package disks

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/confidential/custody"
)

// From linux/btrfs.h and linux/fs.h.
const (
	ioctlResize    = 0x50009403
	ioctlWaitSync  = 0x40089416
	ioctlStartSync = 0x80089418
	ioctlInfo      = 0x8400941f

	infoChecksum, infoGeneration = 1, 2 // flags of ioctlInfo
	checksumSHA256               = 2
	noCompression                = 0x400 // FS_NOCOMP_FL
)

// mountOptions make btrfs discard the space of deleted files, a few minutes later.
const mountOptions = "discard=async"

// Mounted is a disk in use. It is safe for concurrent use.
type Mounted struct {
	disk *Disk
	top  *os.File

	mu     sync.Mutex
	marked uint64
}

// Mount formats the disk if it is blank, mounts it for good, and marks it. base is the folder from MapLayers.
func (d *Disk) Mount(at, base string, log *slog.Logger) (_ *Mounted, err error) {
	defer func() {
		if err != nil {
			err = d.describe(err)
		}
	}()
	if err := d.repair(log); err != nil {
		return nil, fmt.Errorf("repair its superblock: %w", err)
	}
	// no_write_workqueue encrypts in the writer's thread, which saves a commit two switches for each write.
	table := fmt.Sprintf("aes-xts-plain64 %x 0 %s %d 4 allow_discards no_write_workqueue sector_size:%d iv_large_sectors",
		d.header.Key, d.path, headerArea/512, sectorSize)
	device, err := mapDevice(string(d.role), "crypt", table, d.size, 0)
	if err != nil {
		return nil, err
	}
	if err := d.format(func() error { return makeBtrfs(device, base) }); err != nil {
		return nil, fmt.Errorf("format it: %w", err)
	}
	// Read-only first: each write would raise the generation of a disk that the host has just swapped in.
	if err := mountAt(device, at, "btrfs", unix.MS_RDONLY|unix.MS_NOATIME, mountOptions); err != nil {
		return nil, fmt.Errorf("its file system is damaged: %w", err)
	}
	m := &Mounted{disk: d}
	if m.top, err = os.Open(at); err != nil {
		return nil, err
	}
	if err := m.checkMounted(); err != nil {
		return nil, err
	}
	claim, err := d.checkClaim(m.top)
	if err != nil {
		return nil, err
	}
	if err := unix.Mount("", at, "", unix.MS_REMOUNT|unix.MS_NOATIME, mountOptions); err != nil {
		return nil, fmt.Errorf("make it writable: %w", err)
	}
	if err := m.grow(); err != nil {
		log.Warn("cannot enlarge a disk's file system", "disk", d.role, "err", err)
	}
	if err := m.keepChecksums(); err != nil {
		return nil, fmt.Errorf("enforce its checksums: %w", err)
	}
	if err := claim(); err != nil {
		return nil, fmt.Errorf("write the replica's name into it: %w", err)
	}
	if err := d.seal(); err != nil {
		return nil, err
	}
	return m, m.Mark()
}

// makeBtrfs chooses small nodes, because btrfs reserves room for dozens of them before each change. With the
// usual 16 KiB, its first 8 MiB for metadata have no room even for a new folder once files have claimed the rest
// of the disk, and the root cannot be mounted.
func makeBtrfs(device, base string) error {
	mkfs := &exec.Cmd{
		Path: "/usr/lib/formation/mkfs.btrfs", Dir: "/", Env: []string{}, SysProcAttr: &syscall.SysProcAttr{Chroot: base},
		Args: []string{
			"mkfs.btrfs", "--quiet", "--force", "--nodiscard", "--metadata", "single", "--csum", "sha256", "--sectorsize", "4096", "--nodesize", "4096", device,
		},
	}
	if output, err := mkfs.CombinedOutput(); err != nil {
		return fmt.Errorf("mkfs.btrfs: %w: %s", err, bytes.TrimSpace(output))
	}
	return nil
}

// checkMounted makes sure that the kernel has read what Inspect has accepted.
func (m *Mounted) checkMounted() error {
	info := struct { // struct btrfs_ioctl_fs_info_args
		_, devices     uint64
		id             [16]byte
		_              [3]uint32
		checksum, _    uint16
		flags, current uint64
		_              [960]byte
	}{flags: infoChecksum | infoGeneration}
	if err := ioctl(m.top, ioctlInfo, unsafe.Pointer(&info)); err != nil {
		return fmt.Errorf("read its generation: %w", err)
	}
	// Even a read-only mount replays the log of a crash, and each commit adds a generation.
	id := info.id[:]
	stats, err := os.ReadFile(fmt.Sprintf("/sys/fs/btrfs/%x-%x-%x-%x-%x/commit_stats", id[:4], id[4:6], id[6:8], id[8:10], id[10:]))
	var commits uint64
	if err == nil {
		_, err = fmt.Sscanf(string(stats), "commits %d", &commits)
	}
	switch {
	case err != nil:
		return errors.New("the kernel does not count its commits") // err would name the file system
	case info.devices != 1 || info.checksum != checksumSHA256:
		return errors.New("its file system has other devices or checksums than the guest gave it")
	case info.current < m.disk.found.Generation+commits:
		return errors.New("the host has replaced it with an older one during the boot")
	}
	return nil
}

// grow enlarges the file system to its device.
func (m *Mounted) grow() error {
	var args struct { // struct btrfs_ioctl_vol_args
		_    int64
		size [4088]byte
	}
	copy(args.size[:], "max")
	return ioctl(m.top, ioctlResize, unsafe.Pointer(&args))
}

// keepChecksums makes chattr +C fail, with which programs such as journald turn checksums off. btrfs refuses
// that flag beside "no compression", which every new file inherits.
func (m *Mounted) keepChecksums() error {
	flags, err := unix.IoctlGetUint32(int(m.top.Fd()), unix.FS_IOC_GETFLAGS)
	if err != nil || flags&noCompression != 0 {
		return err
	}
	return unix.IoctlSetPointerInt(int(m.top.Fd()), unix.FS_IOC_SETFLAGS, int(flags|noCompression))
}

// Flush writes all that programs have written, and marks the disk.
func (m *Mounted) Flush() error {
	if err := unix.Syncfs(int(m.top.Fd())); err != nil {
		return err
	}
	return m.Mark()
}

// Mark commits the running transaction, if there is one, and signs the generation that the disk then has.
func (m *Mounted) Mark() error {
	if m.disk.isScratch {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	var generation uint64
	if err := ioctl(m.top, ioctlStartSync, unsafe.Pointer(&generation)); err != nil || generation == m.marked {
		return err
	}
	if err := ioctl(m.top, ioctlWaitSync, unsafe.Pointer(&generation)); err != nil {
		return err
	}
	// A failed commit makes the file system read-only. A mark that is too high would lock the disk away.
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(m.top.Fd()), &st); err != nil || st.Flags&unix.ST_RDONLY != 0 {
		return errors.Join(err, unix.EROFS)
	}
	if err := m.disk.keys.MarkDisk(m.disk.role, m.disk.header.ID, generation); err != nil {
		return err
	}
	m.marked = generation
	return nil
}

// claimAttribute, on the top folder of a file system, names the replica that uses it. A clone keeps the key and
// the ID of its source's disk. Without the name, a host could put the source's header before the clone's files.
const claimAttribute = "user.formation.replica"

// checkClaim fails if the file system at top is another replica's, unless the owner has given this one its disk.
// claim writes this replica's name, if it is missing. It must precede seal, which ends the inheritance.
func (d *Disk) checkClaim(top *os.File) (claim func() error, err error) {
	u, err := d.keys.Unlocked()
	if err != nil {
		return nil, err
	}
	own, found := fmt.Sprintf("%s/%d", u.Launch.Instance, u.Launch.Slot), make([]byte, 256)
	n, err := unix.Fgetxattr(int(top.Fd()), claimAttribute, found)
	switch {
	case errors.Is(err, unix.ENODATA):
	case err != nil:
		return nil, fmt.Errorf("read the name of its replica: %w", err)
	case string(found[:n]) == own:
		return func() error { return nil }, nil
	case !d.found.Inherited:
		return nil, custody.ErrForeignDisk
	}
	return func() error {
		if err := unix.Fsetxattr(int(top.Fd()), claimAttribute, []byte(own), 0); err != nil {
			return err
		}
		return unix.Syncfs(int(top.Fd()))
	}, nil
}
