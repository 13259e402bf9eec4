package doctor

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// diskChecks checks the file systems that the node writes to.
func diskChecks(data string) (out []api.Check) {
	var seen []unix.Fsid
	for _, d := range []struct{ name, path, fix string }{
		{"disk", data, "free some space, or move --data"},
		{"disk state", filepath.Join(data, "state"), "free some space; the node acknowledges no changes while this disk is full"},
		{"disk packs", filepath.Join(data, "store"), "delete instances that are no longer needed, or give the store more space"},
		{"disk vms", filepath.Join(data, "vms"), "remove instances, or give the VMs' disks more space"},
	} {
		var fs unix.Statfs_t
		err := unix.Statfs(d.path, &fs)
		if errors.Is(err, unix.ENOENT) && d.path == data {
			return []api.Check{{
				Name: d.name, State: "fail", Detail: data + " is gone, with this node's key and disks",
				Fix: "mount it again and restart formd; if it was deleted, restart with a ticket, or else formd creates a new network: formd run --join TICKET",
			}}
		}
		if errors.Is(err, unix.ENOENT) || err == nil && slices.Contains(seen, fs.Fsid) {
			continue // not created yet, or already checked
		}
		seen = append(seen, fs.Fsid)
		if err == nil && fs.Files > 0 && fs.Ffree < minFreeInodes { // file systems without a limit report 0
			out = append(out, inodesCheck(d.name, d.path, fs.Files))
			continue
		}
		out = append(out, diskCheck(d.name, d.path, d.fix, fs.Bavail*uint64(fs.Bsize), err))
	}
	return out
}

// minFreeInodes is the number of free inodes below which the disk check fails.
const minFreeInodes = 64

func inodesCheck(name, path string, most uint64) api.Check {
	return api.Check{
		Name: name, State: "fail",
		Detail: fmt.Sprintf("the file system of %s has used up its %d inodes, so it cannot store more files even if space is free", path, most),
		Fix:    "delete small files there; df -i shows the inode usage",
	}
}

func diskCheck(name, path, fix string, free uint64, err error) api.Check {
	switch {
	case err != nil:
		return api.Check{Name: name, State: "fail", Detail: err.Error(), Fix: "repair the disk or its mount"}
	case free < fullDisk:
		return api.Check{Name: name, State: "fail", Detail: fmt.Sprintf("%d MiB free under %s", free>>20, path), Fix: fix}
	case free < lowDisk:
		return api.Check{Name: name, State: "warn", Detail: fmt.Sprintf("%d MiB free under %s", free>>20, path), Fix: fix}
	}
	return api.Check{Name: name, State: "ok", Detail: fmt.Sprintf("%d GiB free under %s", free>>30, path)}
}

// fullDisk is the free space in bytes below which the disk check fails.
const fullDisk = 64 << 20

// lowDisk is the free space in bytes below which the disk check warns.
const lowDisk = 2 << 30
