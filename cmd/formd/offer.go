package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/cmd/internal/config"
	"github.com/formthefog/formation/cmd/internal/tools"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/fogvm"
)

// offer is what this node has for instances: what the configuration says, else
// what the machine can spare. The disk is never more than what is really free.
func offer(c config.Config) (crdt.Resources, error) {
	if c.VMDriver == fogvm.DriverQEMU && len(tools.Missing(vmTools)) > 0 {
		return crdt.Resources{}, nil // no VM would start
	}
	r := crdt.Resources{CPUs: c.CPUs, Memory: uint64(c.Memory)}
	if r.CPUs == 0 {
		r.CPUs = runtime.NumCPU()
	}
	if r.Memory == 0 {
		var info unix.Sysinfo_t
		if err := unix.Sysinfo(&info); err != nil {
			return r, fmt.Errorf("memory of this machine: %w", err)
		}
		total := info.Totalram * uint64(info.Unit)
		// The host keeps an eighth, and at least 512 MiB.
		r.Memory = total - min(total, max(total/8, 512<<20))
	}
	r.Memory = min(r.Memory, math.MaxInt64)
	room, err := diskRoom(c.Data)
	if err != nil {
		return r, err
	}
	r.Disk = offeredDisk(c, room)
	return r, nil
}

// offeredDisk is what a node offers that has so much room for the disks of VMs.
func offeredDisk(c config.Config, room uint64) uint64 {
	switch set := uint64(c.Disk); {
	case set == 0:
		return room
	case room > 0 && c.VMDriver == fogvm.DriverFake: // its machines write nothing
		return set
	default:
		return min(set, room)
	}
}

// diskReserve is what the host keeps of its disk for itself at least, in bytes; of a small
// disk it is half.
const diskReserve = 512 << 20

// kept is what the host leaves of so much free space.
func kept(free uint64) uint64 { return free - max(free/10, min(diskReserve, free/2)) }

// diskRoom is how much the disks of VMs may take in all on the file system that they are
// on, in bytes. Their own files are part of it, or each restart would offer less
// than runs already. Checkpoints, disks set aside and volumes kept for owners are not.
func diskRoom(data string) (uint64, error) {
	at := filepath.Join(data, vmFolder)
	var st unix.Statfs_t
	err := unix.Statfs(at, &st)
	if errors.Is(err, unix.ENOENT) { // before the first start
		at = data
		err = unix.Statfs(at, &st)
	}
	if err != nil {
		return 0, fmt.Errorf("disk of %s: %w", at, err)
	}
	own, err := occupied(filepath.Join(data, vmFolder))
	if err != nil {
		return 0, fmt.Errorf("disks of VMs: %w", err)
	}
	usage, err := fogvm.MeasureDisk(filepath.Join(data, vmFolder))
	if err != nil {
		return 0, fmt.Errorf("checkpoints and volumes: %w", err)
	}
	return roomBeside(st.Bavail*uint64(st.Bsize)+own, usage), nil
}

// roomBeside is what checkpoints and unused disks leave of all the room. Those that the node
// may delete keep new replicas away, but not the present ones: the disk that a release sets
// aside must not push its own replica off the node.
func roomBeside(all uint64, u fogvm.DiskUsage) uint64 {
	all -= min(all, u.Retained)
	return max(kept(all-min(all, u.Reclaimable)), min(kept(all), u.Promised))
}

// occupied is how much disk the files below a folder take, in bytes. What goes
// away meanwhile, or is not there, takes none.
func occupied(dir string) (sum uint64, err error) {
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var st unix.Stat_t
		if err == nil {
			err = unix.Lstat(path, &st)
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return err
		}
		sum += uint64(st.Blocks) * 512 // POSIX: st_blocks counts these
		return nil
	})
	return sum, err
}

// offerEvery is how often a node looks what is free on its disk.
const offerEvery = 10 * time.Second

// diskOffer follows what this node can offer of its disk.
type diskOffer struct {
	cfg    config.Config
	writes func() bool // whether the disk takes what formd writes
	log    *slog.Logger
	now    atomic.Uint64 // bytes
}

// run looks again and again until ctx ends, and calls changed when the offer has.
func (o *diskOffer) run(ctx context.Context, changed func()) {
	tick := time.NewTicker(offerEvery)
	defer tick.Stop()
	for {
		if o.look() {
			changed()
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// look measures the disk, and says whether the offer has changed. A difference that is
// small beside what the host keeps for itself changes nothing, or each write would be
// news to the whole network.
func (o *diskOffer) look() bool {
	before, room := o.now.Load(), uint64(0)
	if o.writes() {
		var err error
		if room, err = diskRoom(o.cfg.Data); err != nil {
			o.log.Warn("what is free on the disk cannot be read: this node offers what it did before", "err", err)
			return false
		}
	}
	now := offeredDisk(o.cfg, room)
	if now == before || now != 0 && before != 0 && max(now, before)-min(now, before) < before/64 {
		return false
	}
	o.now.Store(now)
	return true
}
