package limits

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
)

// Network is the guest's network. *guestnet.Network implements it.
type Network interface {
	SetLimits(guestnet.Limits)
	Use() guestnet.Use
}

// Monitor runs a QMP command. It decodes what the command returns into result, unless that is nil.
type Monitor func(ctx context.Context, command string, arguments map[string]any, result any) error

// Enforce applies the limits to one boot of the guest, and measures its use, until ctx ends.
func (g *Limiter) Enforce(ctx context.Context, network Network, qmp Monitor, log *slog.Logger) {
	defer g.setUse(Rates{})
	throttle, meter := diskThrottle{qmp: qmp}, useMeter{network: network, qmp: qmp}
	tick := time.NewTicker(shareInterval)
	defer tick.Stop()
	for failed := false; ; {
		u := g.lastUpdate()
		network.SetLimits(u.Limits.ofNetwork())
		err := throttle.set(ctx, u.Limits)
		if err != nil && !failed && ctx.Err() == nil {
			log.Error("cannot limit the guest's disks; trying again", "err", err)
		}
		var ticks <-chan time.Time
		if failed = err != nil; failed || u.Shared {
			ticks = tick.C
		}
		select {
		case <-ctx.Done():
			return
		case <-g.changed:
		case <-ticks:
			g.setUse(meter.measure(ctx))
		}
	}
}

// monitorTimeout limits QMP commands. QEMU does not answer while it waits for a disk.
const monitorTimeout = 10 * time.Second

// diskThrottle puts all of QEMU's disks into one throttle group. That group sits between a device and its
// nodes. So it works for files and NBD, spares QEMU's own copies, and is no part of a template or a live move.
type diskThrottle struct {
	qmp               Monitor
	speed, operations uint64
	devices           []string // those in the group
}

func (d *diskThrottle) set(ctx context.Context, l *Limits) error {
	var speed, operations uint64
	if l != nil {
		speed, operations = l.DiskSpeed, l.DiskOperations
	}
	if speed == d.speed && operations == d.operations {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, monitorTimeout)
	defer cancel()
	devices, lifts := d.devices, speed == 0 && operations == 0
	if len(devices) == 0 {
		var disks []struct{ QDev string }
		if err := d.qmp(ctx, "query-block", nil, &disks); err != nil {
			return err
		}
		for _, disk := range disks {
			devices = append(devices, disk.QDev)
		}
		if len(devices) == 0 {
			return errors.New("QEMU lists no disks")
		}
	}
	changing := devices
	if len(d.devices) > 0 && !lifts {
		changing = devices[:1] // one member sets the limits of its group
	}
	d.devices = nil
	for _, device := range changing {
		if err := d.qmp(ctx, "block_set_io_throttle", map[string]any{"id": device, "group": "guest",
			"bps": speed, "bps_rd": 0, "bps_wr": 0, "iops": operations, "iops_rd": 0, "iops_wr": 0}, nil); err != nil {
			return err
		}
	}
	d.speed, d.operations = speed, operations
	if !lifts {
		d.devices = devices
	}
	return nil
}

// useMeter turns counters into rates.
type useMeter struct {
	network Network
	qmp     Monitor

	totals         Rates
	at, diskAt     time.Time
	diskIsInactive bool
}

// inactiveDiskInterval saves an idle guest most queries of QEMU's counters.
const inactiveDiskInterval = 3 * shareInterval

// measure returns the rates since the last call.
func (m *useMeter) measure(ctx context.Context) (use Rates) {
	now, before := time.Now(), m.totals
	c := m.network.Use()
	m.totals.SendSpeed, m.totals.ReceiveSpeed, m.totals.Connections = c.Sent, c.Received, c.Connections
	sinceDisk := now.Sub(m.diskAt)
	if !m.diskIsInactive || sinceDisk >= inactiveDiskInterval-shareInterval/2 {
		m.readDiskTotals(ctx, now)
		m.diskIsInactive = m.totals.DiskOperations == before.DiskOperations
	}
	perSecond := func(before, now uint64, d time.Duration) uint64 {
		return uint64(float64(now-min(before, now)) / max(d, shareInterval/2).Seconds())
	}
	since := now.Sub(m.at)
	m.at = now
	return Rates{
		perSecond(before.SendSpeed, c.Sent, since), perSecond(before.ReceiveSpeed, c.Received, since), perSecond(before.Connections, c.Connections, since),
		perSecond(before.DiskSpeed, m.totals.DiskSpeed, sinceDisk), perSecond(before.DiskOperations, m.totals.DiskOperations, sinceDisk),
	}
}

// readDiskTotals keeps the last totals if QEMU does not answer. The guest then only lends its share.
func (m *useMeter) readDiskTotals(ctx context.Context, now time.Time) {
	ctx, cancel := context.WithTimeout(ctx, shareInterval)
	defer cancel()
	var disks []struct {
		Stats struct {
			ReadBytes  uint64 `json:"rd_bytes"`
			WriteBytes uint64 `json:"wr_bytes"`
			Reads      uint64 `json:"rd_operations"`
			Writes     uint64 `json:"wr_operations"`
		}
	}
	if m.qmp(ctx, "query-blockstats", nil, &disks) != nil {
		return
	}
	m.totals.DiskSpeed, m.totals.DiskOperations, m.diskAt = 0, 0, now
	for _, d := range disks {
		m.totals.DiskSpeed += d.Stats.ReadBytes + d.Stats.WriteBytes
		m.totals.DiskOperations += d.Stats.Reads + d.Stats.Writes
	}
}
