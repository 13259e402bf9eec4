package disks

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/confidential/verity/veritysize"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// AwaitDevice returns the virtio disk whose serial begins with prefix. The serial is only the host's hint
// where to look: a wrong disk fails the checks that follow.
func AwaitDevice(prefix string, limit time.Duration) (string, error) {
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		serials, _ := filepath.Glob("/sys/block/vd*/serial") // fails only for a bad pattern
		for _, file := range serials {
			if serial, err := os.ReadFile(file); err == nil && strings.HasPrefix(string(serial), prefix) {
				return "/dev/" + filepath.Base(filepath.Dir(file)), nil
			}
		}
	}
	return "", fmt.Errorf("the node gave the VM no disk %q", prefix)
}

// MapLayers puts each layer under dm-verity, and mounts the base's two at the folder base.
//
// From then on, a wrong or unreadable block stops the kernel. If it only failed a read, the host could choose
// which files of the pack a program sees.
func MapLayers(layers []Layer, base string, limit time.Duration) error {
	trees, err := AwaitDevice(guestwire.TreesSerial, limit)
	if err != nil {
		return err
	}
	var lowers []string
	for i, l := range layers {
		raw, err := AwaitDevice(guestwire.LayerSerial(i), limit)
		if err != nil {
			return err
		}
		const block = veritysize.Block
		table := fmt.Sprintf("1 %s %s %d %d %d %d sha256 %x -", raw, trees, block, block, l.Blocks, l.TreeAt, l.Root)
		device, err := mapDevice(l.Serial, "verity", table, l.Blocks*block, unix.DM_READONLY_FLAG)
		at := fmt.Sprintf("%s-layers/%02d", base, i)
		if err == nil { // mount each, so that the error names the one that is wrong
			err = mountAt(device, at, "squashfs", unix.MS_RDONLY, "")
		}
		if err != nil {
			return fmt.Errorf("layer %d is not the one that the owner signed: %w", i, err)
		}
		if _, err := loadTable(l.Serial, "verity", table+" 2 panic_on_corruption panic_on_error", l.Blocks*block, unix.DM_READONLY_FLAG); err != nil {
			return fmt.Errorf("layer %d: %w", i, err)
		}
		lowers = append(lowers, at)
	}
	return errors.Join(
		mountAt("overlay", base, "overlay", unix.MS_RDONLY, "lowerdir="+strings.Join(lowers[len(lowers)-2:], ":")),
		unix.Mount("/dev", base+"/dev", "", unix.MS_BIND, ""), unix.Mount("/proc", base+"/proc", "", unix.MS_BIND, ""),
		unix.Mount("/sys", base+"/sys", "", unix.MS_BIND, ""),
	)
}

func mountAt(source, at, kind string, flags uintptr, options string) error {
	if err := os.MkdirAll(at, 0o700); err != nil {
		return err
	}
	if err := unix.Mount(source, at, kind, flags, options); err != nil {
		return fmt.Errorf("mount %s: %w", kind, err)
	}
	return nil
}

// mapDevice creates a device of the device mapper with one target, and returns its path. go-dmverity would
// make every device read-only.
func mapDevice(serial, target, table string, size int64, flags uint32) (string, error) {
	return loadTable(serial, target, table, size, flags, unix.DM_DEV_CREATE)
}

// loadTable gives a device a new table, after the requests in first.
func loadTable(serial, target, table string, size int64, flags uint32, first ...uintptr) (string, error) {
	control, err := os.OpenFile("/dev/mapper/control", os.O_RDWR, 0)
	if err != nil {
		return "", err
	}
	defer control.Close()
	var message struct {
		unix.DmIoctl
		target unix.DmTargetSpec
		table  [512]byte
	}
	for _, request := range append(first, unix.DM_TABLE_LOAD, unix.DM_DEV_SUSPEND) { // the last one resumes
		message.DmIoctl = unix.DmIoctl{Version: [3]uint32{unix.DM_VERSION_MAJOR}, Data_size: uint32(unsafe.Sizeof(message)), Data_start: unix.SizeofDmIoctl}
		copy(message.Name[:], guestwire.MappedPrefix+serial)
		if request == unix.DM_TABLE_LOAD {
			message.Target_count, message.Flags, message.target.Length = 1, unix.DM_SECURE_DATA_FLAG|flags, uint64(size/512)
			copy(message.target.Target_type[:], target)
			copy(message.table[:], table)
		} else if request == unix.DM_DEV_SUSPEND {
			message.Flags = unix.DM_SKIP_LOCKFS_FLAG
		}
		if err := ioctl(control, request, unsafe.Pointer(&message)); err != nil {
			return "", fmt.Errorf("set up dm-%s: %w", target, err)
		}
	}
	return fmt.Sprintf("/dev/dm-%d", unix.Minor(message.Dev)), nil
}

func ioctl(f *os.File, request uintptr, argument unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(argument)); errno != 0 {
		return errno
	}
	return nil
}
