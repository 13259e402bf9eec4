package proc

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/sim/scenario"
)

// diskConfig describes the file system of each node.
type diskConfig struct {
	size int64 // in bytes
	// isReal asks for ext4 on a loop device, which can hang and fail. Otherwise the files are in memory.
	isReal bool
}

// Sizes of a node's file system, in bytes.
const (
	diskSize     = 32 << 20
	diskSizeReal = 256 << 20
	diskSizeVM   = 2 << 30 // for the base, twice during its fetch, and the VMs' disks
)

func (c *Config) diskConfig() diskConfig {
	d := diskConfig{diskSize, needsRealDisks(c.Plan)}
	switch {
	case c.Base != "" && d.isReal:
		d.size = 4 * diskSizeVM
	case c.Base != "":
		d.size = diskSizeVM
	case d.isReal:
		d.size = diskSizeReal
	}
	return d
}

func (h *host) diskDir(n int) string { return h.path(fmt.Sprint("node", n), "disk") }

// createDisk gives a node an empty file system.
func (h *host) createDisk(ctx context.Context, n int, d diskConfig) error {
	at := h.diskDir(n)
	if err := errors.Join(os.MkdirAll(at, 0o700), os.RemoveAll(at+".img")); err != nil {
		return err
	}
	if d.isReal {
		if err := runCommand(ctx, "", "mkfs.ext4", "-qF", "-m0", "-b4096", at+".img", fmt.Sprint(d.size>>10, "k")); err != nil {
			return err
		}
		return h.mountRealDisk(ctx, n)
	}
	if err := syscall.Mount("formsim", at, "tmpfs", syscall.MS_NODEV|syscall.MS_NOSUID, fmt.Sprintf("size=%d,mode=0700", d.size)); err != nil {
		return fmt.Errorf("mount %s: %w", at, err)
	}
	return nil
}

func (h *host) mountRealDisk(ctx context.Context, n int) error {
	return runCommand(ctx, "", "mount", "-o", "loop,nodev,nosuid", h.diskDir(n)+".img", h.diskDir(n))
}

// Requests of ioctl(2) for a whole file system.
const (
	freezeFS   = 0xc0045877 // FIFREEZE: writes wait, and their processes cannot be killed
	thawFS     = 0xc0045878 // FITHAW
	shutDownFS = 0x8004587d // EXT4_IOC_SHUTDOWN: every access fails with EIO
	dropWrites = 2          // the argument of shutDownFS that loses what was not synced
)

func controlFS(dir string, request uint, argument int) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	if err := errors.Join(unix.IoctlSetPointerInt(int(f.Fd()), request, argument), f.Close()); err != nil {
		return fmt.Errorf("control the file system at %s: %w", dir, err)
	}
	return nil
}

// thawDisk does nothing if the file system at dir is not frozen.
func thawDisk(dir string) error {
	if err := controlFS(dir, thawFS, 0); !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.EIO) {
		return err
	}
	return nil
}

// The faults of a disk, by the names under which a run counts them.
const (
	diskIsFull = "disk full"
	diskFails  = "disk errors"
	diskHangs  = "disk hung"
)

// breakDisk returns the action that gives a node's disk a fault for the time of a step.
func breakDisk(fault string) action {
	return atNode(func(r *run, n *node, s scenario.Step, _ *rand.Rand) error {
		if n.diskFault != "" {
			return nil
		}
		r.seen[fault]++
		r.doAfter(s.For, func(ctx context.Context) error { return r.repairDisk(ctx, n) })
		n.diskFault, n.hadDiskFault = fault, true
		switch fault {
		case diskFails:
			return controlFS(n.h.diskDir(n.i), shutDownFS, dropWrites)
		case diskHangs:
			return controlFS(n.h.diskDir(n.i), freezeFS, 0)
		}
		return n.fillDisk()
	})
}

// repairDisk ends the fault of a disk, if it has one. After errors, that takes a restart of the host.
func (r *run) repairDisk(ctx context.Context, n *node) error {
	fault := n.diskFault
	switch n.diskFault = ""; fault {
	case diskIsFull:
		return os.Remove(n.fillerPath())
	case diskHangs:
		return thawDisk(n.h.diskDir(n.i))
	case diskFails:
		if err := n.unmountDisk(); err != nil {
			return err
		}
		// The other daemons' mount namespaces keep the failed file system, and a mount of the same file would share it.
		image := n.h.diskDir(n.i) + ".img"
		if err := runCommands(ctx, []string{"cp", "--sparse=always", image, image + ".new"}, []string{"mv", image + ".new", image}); err != nil {
			return err
		}
		if err := n.h.mountRealDisk(ctx, n.i); err != nil {
			return err
		}
		return r.startNode(n)
	}
	return nil
}

// unmountDisk powers a node off first.
func (n *node) unmountDisk() error {
	if err := n.powerOff(); err != nil {
		return err
	}
	n.cmd, n.ready, n.stopped, n.asleep, n.survivingVMs = nil, false, false, false, nil
	return unmount(n.h.diskDir(n.i))
}

// unmount waits for the files of killed processes to close.
func unmount(dir string) error {
	for until := time.Now().Add(killLimit); ; time.Sleep(20 * time.Millisecond) { // polling interval
		err := syscall.Unmount(dir, 0)
		if err == nil {
			return nil
		}
		if !errors.Is(err, syscall.EBUSY) || time.Now().After(until) {
			return fmt.Errorf("unmount %s: %w", dir, err)
		}
	}
}

func (n *node) fillerPath() string { return filepath.Join(n.h.diskDir(n.i), "filler") }

// fillDisk takes all free blocks, in ever smaller pieces.
func (n *node) fillDisk() (err error) {
	f, err := os.OpenFile(n.fillerPath(), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	for size, piece := int64(0), int64(diskSizeVM); piece > 0; {
		switch err := unix.Fallocate(int(f.Fd()), 0, size, piece); {
		case err == nil:
			size += piece
		case errors.Is(err, unix.ENOSPC):
			piece /= 2
		case !errors.Is(err, unix.EINTR):
			return fmt.Errorf("fill the disk of n%d: %w", n.i, err)
		}
	}
	return nil
}
