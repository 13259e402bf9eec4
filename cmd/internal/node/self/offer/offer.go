// Package offer measures the CPUs, memory and disk that a node offers to instances. A host that can start no VM
// offers nothing.
package offer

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

	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/internal/wakeup"
)

// Arch returns the architecture that a node on this processor publishes. Fake VMs run anywhere.
func Arch(c config.Config, processor string) string {
	if c.VMDriver == vmhost.DriverFake {
		return place.DefaultArch
	}
	return processor
}

// Measure returns the capacity to offer to instances: the configured values, or else what the
// host can spare. It never exceeds the memory, with swap, and the free disk space that exist.
func Measure(c config.Config) (crdt.Resources, error) {
	if c.Witness || c.RunsQEMU() && WhyNoVMs() != "" {
		return crdt.Resources{}, nil // no VM would start
	}
	r := crdt.Resources{CPUs: c.CPUs, Memory: uint64(c.Memory)}
	if r.CPUs == 0 {
		r.CPUs = runtime.NumCPU()
	}
	var info unix.Sysinfo_t
	total, err := vmhost.HostMemory()
	if err := errors.Join(err, unix.Sysinfo(&info)); err != nil {
		return r, fmt.Errorf("memory of this host: %w", err)
	}
	if r.Memory == 0 {
		r.Memory = spareMemory(total, r.CPUs)
	} else if c.VMDriver != vmhost.DriverFake {
		r.Memory = min(r.Memory, total+info.Totalswap*uint64(info.Unit))
	}
	r.Memory = min(r.Memory, math.MaxInt64)
	room, err := diskRoom(c.Data)
	if err != nil {
		return r, err
	}
	r.Disk = offeredDisk(c, room)
	return r, nil
}

// spareMemory leaves the host its own part, and the cost of as many small VMs as the node could get.
// An offer that sank with each VM would change the ranking, and replicas would move back and forth.
func spareMemory(total uint64, cpus int) uint64 {
	const leastKept, smallVM = 256 << 20, 256 << 20
	rest := total - min(total, max(total/16, leastKept))
	return rest - vmhost.VMCost*min(uint64(cpus)*world.CPUOvercommit, rest/(smallVM+vmhost.VMCost))
}

// offeredDisk returns the disk offer of a node that has room bytes for the disks of VMs.
func offeredDisk(c config.Config, room uint64) uint64 {
	switch set := uint64(c.Disk); {
	case set == 0:
		return room
	case room > 0 && c.VMDriver == vmhost.DriverFake: // fake VMs write nothing
		return set
	default:
		return min(set, room)
	}
}

// diskReserve is the least space in bytes that the host keeps, or half of a small disk.
const diskReserve = 512 << 20

// minusHostReserve returns the part of free that VMs may use.
func minusHostReserve(free uint64) uint64 { return free - max(free/10, min(diskReserve, free/2)) }

// diskRoom returns how many bytes the disks of all VMs may use. That includes the space that they
// already use, or each restart would offer less than is running. It excludes checkpoints, disks set
// aside, and volumes kept for owners.
func diskRoom(data string) (uint64, error) {
	at := filepath.Join(data, config.VMFolder)
	var st unix.Statfs_t
	err := unix.Statfs(at, &st)
	if errors.Is(err, unix.ENOENT) { // before the first start
		at = data
		err = unix.Statfs(at, &st)
	}
	if err != nil {
		return 0, fmt.Errorf("disk of %s: %w", at, err)
	}
	own, err := allocatedBytes(filepath.Join(data, config.VMFolder))
	if err != nil {
		return 0, fmt.Errorf("disks of VMs: %w", err)
	}
	usage, err := vmhost.MeasureDisk(filepath.Join(data, config.VMFolder))
	if err != nil {
		return 0, fmt.Errorf("checkpoints and volumes: %w", err)
	}
	return usableRoom(st.Bavail*uint64(st.Bsize)+own, usage), nil
}

// usableRoom subtracts checkpoints and unused disks from all. Those that the node may delete block
// new replicas, but not present ones: a disk that a release sets aside must not push its own
// replica off the node.
func usableRoom(all uint64, u vmhost.DiskUsage) uint64 {
	all -= min(all, u.Retained)
	return max(minusHostReserve(all-min(all, u.Reclaimable)), min(minusHostReserve(all), u.Promised))
}

// allocatedBytes returns the disk space of the files below dir. It ignores missing files.
func allocatedBytes(dir string) (sum uint64, err error) {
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
		sum += uint64(st.Blocks) * 512 // st_blocks counts units of 512 bytes
		return nil
	})
	return sum, err
}

const diskOfferInterval = 10 * time.Second

// DiskConfig has the dependencies of a Disk.
type DiskConfig struct {
	Settings      config.Config
	First         uint64      // the offer in bytes, until Run has measured it
	IsWritable    func() bool // whether the state and lease votes can be written
	CountReplicas func() int  // on this node, with copies
	Logger        *slog.Logger
}

// Disk tracks how much disk space this node can offer.
type Disk struct {
	cfg   DiskConfig
	bytes atomic.Uint64
	wake  chan struct{}

	// Only Run uses these; see isDue.
	measuredAt time.Time
	freeThen   uint64
}

// NewDisk measures nothing yet.
func NewDisk(c DiskConfig) *Disk {
	o := &Disk{cfg: c, wake: make(chan struct{}, 1)}
	o.bytes.Store(c.First)
	return o
}

// Bytes returns the present offer. Any goroutine may call it.
func (o *Disk) Bytes() uint64 { return o.bytes.Load() }

// Run measures the disk until ctx ends, and calls changed whenever the offer changes.
func (o *Disk) Run(ctx context.Context, changed func()) {
	for ctx.Err() == nil {
		if o.isDue() && o.updateOffer() {
			changed()
		}
		select {
		case <-ctx.Done():
		case <-o.wake:
		case <-time.After(diskOfferInterval):
		}
	}
}

// NoteRecovery makes Run measure at once, so that a disk that works again does not go on offering nothing.
func (o *Disk) NoteRecovery() { wakeup.Send(o.wake) }

// isDue lets a node with many replicas and copies walk their files less often, while its free space hardly changes.
func (o *Disk) isDue() bool {
	const pausePerReplica = time.Second / 2
	var st unix.Statfs_t
	err := unix.Statfs(filepath.Join(o.cfg.Settings.Data, config.VMFolder), &st)
	isSteady := err == nil && max(st.Bavail, o.freeThen)-min(st.Bavail, o.freeThen) < o.freeThen/128 && o.cfg.IsWritable() && o.Bytes() > 0
	if isSteady && time.Since(o.measuredAt) < time.Duration(o.cfg.CountReplicas())*pausePerReplica {
		return false
	}
	o.measuredAt, o.freeThen = time.Now(), st.Bavail
	return true
}

// updateOffer measures the disk and reports whether the offer changed. It ignores a difference
// below 1/64 of the offer, or each write would cause gossip in the whole network.
func (o *Disk) updateOffer() bool {
	before, room := o.bytes.Load(), uint64(0)
	if o.cfg.IsWritable() {
		var err error
		if room, err = diskRoom(o.cfg.Settings.Data); err != nil {
			o.cfg.Logger.Warn("cannot measure the free disk space; this node keeps its previous offer", "err", err)
			return false
		}
	}
	now := offeredDisk(o.cfg.Settings, room)
	if now == before || now != 0 && before != 0 && max(now, before)-min(now, before) < before/64 {
		return false
	}
	o.bytes.Store(now)
	return true
}
