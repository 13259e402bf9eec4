package proc

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/sim/chance"
	"github.com/formthefog/formation/sim/regions"
	"github.com/formthefog/formation/sim/scenario"
)

// linkConfig describes what happens to frames between nodes. Probabilities are per frame.
type linkConfig struct {
	seed      uint64
	at        []int // the region of each node; nil: no delay
	duplicate float64
	damage    float64 // one bit flips; the receiver's kernel drops the frame
}

// linkConfigOf returns the links that a plan needs, or nil if a kernel bridge is enough.
func linkConfigOf(p *scenario.Plan) *linkConfig {
	n := p.Network
	slow := slices.ContainsFunc(p.Steps, func(s scenario.Step) bool { return s.Do == "slow" })
	if !n.Regions && n.Duplicate == 0 && n.Damage == 0 && !slow {
		return nil
	}
	l := &linkConfig{seed: p.Seed, duplicate: n.Duplicate, damage: n.Damage}
	if n.Regions {
		l.at = regions.Places(p.Nodes, p.Seed)
	}
	return l
}

// minDelay returns the delay of a frame without jitter.
func (l *linkConfig) minDelay(from, to int) time.Duration {
	if l.at == nil {
		return 0
	}
	return regions.RoundTrip(l.at[from], l.at[to]) / 2
}

// Limits of a wire: the size of a frame, and the frames in transit on one link. Further frames are
// lost.
const (
	maxFrame   = 2048
	maxFrames  = 1024
	linkHeader = 14 // of an Ethernet frame: destination, source and type
	typeIPv4   = 0x0800
)

func macAddress(n int) [6]byte { return [6]byte{0x02, 0, 0, 0, 0, byte(n)} }

// wire is an Ethernet switch in this process that applies a linkConfig. Frames from one node to
// another arrive in order.
type wire struct {
	*linkConfig
	ends  []io.ReadWriteCloser // by node; each read or write is one frame
	extra []atomic.Int64       // extra delay to each node, in nanoseconds
	done  sync.WaitGroup
	ended chan struct{}
}

type pendingFrame struct {
	due   time.Time
	frame []byte
}

// newWire carries frames between ends until close. It stops reading from an end that fails.
func newWire(l *linkConfig, ends []io.ReadWriteCloser) *wire {
	w := &wire{linkConfig: l, ends: ends, extra: make([]atomic.Int64, len(ends)), ended: make(chan struct{})}
	for i := range ends {
		w.done.Go(func() { w.readFrames(i) })
	}
	return w
}

// close closes the ends, and waits for the wire's goroutines.
func (w *wire) close() error {
	close(w.ended)
	var err error
	for _, e := range w.ends {
		if cerr := e.Close(); !errors.Is(cerr, os.ErrClosed) {
			err = errors.Join(err, cerr)
		}
	}
	w.done.Wait()
	return err
}

func (w *wire) setExtraDelay(n int, by time.Duration) { w.extra[n].Store(int64(by)) }

func (w *wire) readFrames(from int) {
	links := make([]*link, len(w.ends))
	for to := range links {
		links[to] = &link{wire: w, from: from, to: to, rng: chance.Stream(w.seed, useWire, uint64(from), uint64(to)), way: make(chan pendingFrame, maxFrames-1)} // deliverFrames keeps one more
		w.done.Go(links[to].deliverFrames)
	}
	for b := make([]byte, maxFrame); ; {
		n, err := w.ends[from].Read(b)
		if err != nil {
			return
		}
		if n < linkHeader {
			continue
		}
		for to, l := range links {
			self := macAddress(to)
			if many := b[0]&1 != 0; to != from && (many || bytes.Equal(b[:6], self[:])) {
				l.sendFrame(b[:n])
			}
		}
	}
}

// link is the path from one node to another.
type link struct {
	*wire
	from, to int
	rng      *rand.Rand
	last     time.Time // when the previous frame arrives
	way      chan pendingFrame
}

// sendFrame queues a copy of a frame, or two.
func (l *link) sendFrame(frame []byte) {
	copies := 1
	if l.rng.Float64() < l.duplicate {
		copies = 2
	}
	least := l.minDelay(l.from, l.to)
	for range copies {
		f := bytes.Clone(frame)
		if l.rng.Float64() < l.damage && binary.BigEndian.Uint16(f[linkHeader-2:]) == typeIPv4 && len(f) > linkHeader { // damage only frames that have a checksum
			bit := l.rng.IntN(8 * (len(f) - linkHeader))
			f[linkHeader+bit/8] ^= 1 << (bit % 8)
		}
		jitter := time.Duration(l.rng.Float64() * regions.Jitter * float64(least))
		if due := time.Now().Add(least + jitter + time.Duration(l.extra[l.to].Load())); due.After(l.last) {
			l.last = due
		}
		wakeup.TryPut(l.way, pendingFrame{l.last, f})
	}
}

func (l *link) deliverFrames() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		var next pendingFrame
		select {
		case <-l.ended:
			return
		case next = <-l.way:
		}
		timer.Reset(time.Until(next.due))
		select {
		case <-l.ended:
			return
		case <-timer.C:
		}
		// The frame is lost if the node's interface is down or its queue is full.
		if _, err := l.ends[l.to].Write(next.frame); errors.Is(err, os.ErrClosed) {
			return
		}
	}
}
