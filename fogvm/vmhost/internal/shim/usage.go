package shim

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/formthefog/formation/fogvm/vmhost/internal/guestnet"
	"github.com/formthefog/formation/fogvm/vmhost/internal/keeperwire"
	"github.com/formthefog/formation/fogvm/vmhost/internal/meter"
	"github.com/formthefog/formation/fogvm/vmhost/internal/qmp"
	"github.com/formthefog/formation/fogvm/vmhost/internal/shimwire"
	"github.com/formthefog/formation/internal/wakeup"
)

// diskStatsTimeout limits the wait for QEMU's counters. After it, the earlier ones are used.
const diskStatsTimeout = 500 * time.Millisecond

// trafficCounter sums a guest's traffic over its boots.
type trafficCounter struct {
	asking singleflight.Group // a QEMU that hangs gets only one request

	mu       sync.Mutex // orders the reports to the keeper
	earlier  meter.Counters
	qemu     *qemuProcess // nil between boots
	net      *guestnet.Network
	disks    meter.Counters // of qemu
	hasMoved bool           // isAway is set
	isAway   bool
	toldAt   time.Time
}

// countTraffic counts the traffic of one boot until ctx ends.
func (s *shim) countTraffic(ctx context.Context, m *qemuProcess, vn *guestnet.Network) {
	t := &s.traffic
	t.mu.Lock()
	t.qemu, t.net = m, vn
	t.mu.Unlock()
	for range wakeup.Every(ctx, keeperwire.MeasureInterval/2) {
		t.mu.Lock()
		isDue := time.Since(t.toldAt) > keeperwire.MeasureInterval // the Manager's requests have stopped
		t.mu.Unlock()
		if isDue {
			s.readDiskStats(ctx)
			s.reportUsage(nil)
		}
	}
	s.reportUsage(func() { t.earlier, t.qemu, t.net, t.disks = t.sum(), nil, nil, meter.Counters{} })
}

// sum needs t.mu.
func (t *trafficCounter) sum() meter.Counters {
	sum := t.earlier.Plus(t.disks)
	if t.net != nil {
		frames := t.net.Counters()
		sum = sum.Plus(meter.Counters{Received: frames.ReceivedBytes, Sent: frames.SentBytes})
	}
	return sum
}

// lastCountStep returns the stop step that reads QEMU's counters before they end with it. They include what the
// guest has flushed during its shutdown. A forced stop does not wait for them.
func (s *shim) lastCountStep(force bool) stopStep {
	over, wait := make(chan struct{}), diskStatsTimeout
	if force {
		wait = 0
	}
	return stopStep{"last count", func() error {
		defer close(over)
		s.readDiskStats(context.Background())
		return nil
	}, wait, over}
}

// readDiskStats asks QEMU for the traffic of the guest's disks.
func (s *shim) readDiskStats(ctx context.Context) {
	t := &s.traffic
	t.mu.Lock()
	m := t.qemu
	t.mu.Unlock()
	if m == nil || !wakeup.IsClosed(m.monitorReady) {
		return
	}
	done := t.asking.DoChan("", func() (any, error) {
		var devices []struct {
			Stats struct {
				Read    uint64 `json:"rd_bytes"`
				Written uint64 `json:"wr_bytes"`
			} `json:"stats"`
		}
		if err := m.qmp.Query(context.Background(), "query-blockstats", nil, &devices); err != nil { // it ends with QEMU
			return nil, err
		}
		var sum meter.Counters
		for _, d := range devices {
			sum = sum.Plus(meter.Counters{Read: d.Stats.Read, Written: d.Stats.Written})
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.qemu == m {
			t.disks = t.disks.Max(sum)
		}
		return nil, nil
	})
	select {
	case r := <-done:
		if r.Err != nil && !errors.Is(r.Err, qmp.ErrGone) {
			s.log.Debug("cannot read the counters of the disks", "err", r.Err)
		}
	case <-time.After(diskStatsTimeout):
	case <-ctx.Done():
	}
}

// setAway says whether the VM's time counts on another node.
func (s *shim) setAway(isAway bool) {
	s.reportUsage(func() { s.traffic.hasMoved, s.traffic.isAway = true, isAway })
}

// reportUsage calls change, if it is not nil, and passes the counters to the keeper. It returns the
// keeper's reading, or zero after an error.
func (s *shim) reportUsage(change func()) meter.Reading {
	t := &s.traffic
	t.mu.Lock()
	defer t.mu.Unlock()
	if change != nil {
		change()
	}
	t.toldAt = time.Now()
	usage := keeperwire.ShimUsage{Traffic: t.sum(), IsAway: t.isAway || !t.hasMoved && s.spec.Arrival != nil}
	reply, _, err := s.keeper(keeperwire.Request{Op: keeperwire.AskNoteUsage, Usage: usage})
	if err != nil {
		s.log.Warn("cannot report what the VM has used", "err", err)
	}
	return reply.Usage
}

func (s *shim) serveUsage(ctx context.Context, c *shimwire.Conn) {
	if s.sendReply(c, nil) {
		s.readDiskStats(ctx)
		_ = c.WriteLine(s.reportUsage(nil)) // the Manager may be gone
	}
}
