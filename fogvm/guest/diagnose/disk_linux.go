package diagnose

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// minFreeBytes is the free space below which a disk counts as full: writes fail before it is 0.
const minFreeBytes = 4 << 20

// DescribeFullDisk returns a reason if the file system at dir is full, or "". name is the disk's
// name for users, and instruction is the Formfile instruction that sets its size.
func DescribeFullDisk(dir, name, instruction string) string {
	var s unix.Statfs_t
	if err := unix.Statfs(dir, &s); err != nil {
		return ""
	}
	next := "delete files, or ship with a larger " + instruction
	switch {
	case s.Bavail*uint64(s.Bsize) < minFreeBytes:
		return fmt.Sprintf("its %s is full (%s); %s", name, formatGiB(DeviceSize(dir, s.Blocks*uint64(s.Bsize))), next)
	case s.Files > 0 && s.Ffree == 0:
		return fmt.Sprintf("its %s has no room for another file (%d files); %s", name, s.Files, next)
	}
	return ""
}

// DeviceSize returns the size in bytes of the device at dir, or otherwise if that is unknown. The
// owner configured this size; the file system reports less.
func DeviceSize(dir string, otherwise uint64) uint64 {
	var s unix.Stat_t
	if err := unix.Stat(dir, &s); err != nil {
		return otherwise
	}
	data, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/size", unix.Major(s.Dev), unix.Minor(s.Dev)))
	if err != nil {
		return otherwise
	}
	const sector = 512
	n, err := strconv.ParseUint(strings.TrimSpace(string(data)), 10, 64)
	if err != nil {
		return otherwise
	}
	return n * sector
}

func formatGiB(n uint64) string {
	return strings.TrimSuffix(fmt.Sprintf("%.1f", float64(n)/(1<<30)), ".0") + " GiB"
}
