package des

import (
	"time"

	"github.com/formthefog/formation/sim/chance"
)

// clock is a host's time since boot, including suspension. It runs at its own rate.
type clock struct {
	beganAt time.Duration // in virtual time
	shows   time.Duration // its reading at began
	ppm     int64         // how much faster it runs than virtual time, in millionths
}

const million = 1_000_000

func (c clock) readAt(now time.Duration) time.Duration {
	d := now - c.beganAt
	ppm := time.Duration(c.ppm)
	return c.shows + d + d/million*ppm + d%million*ppm/million
}

// timeOf returns the first virtual time at which the clock reads t or more.
func (c clock) timeOf(t time.Duration) time.Duration {
	if t <= c.shows {
		return c.beganAt
	}
	d, rate := t-c.shows, time.Duration(million+c.ppm)
	now := c.beganAt + d/rate*million + d%rate*million/rate
	for c.readAt(now) < t { // correct the rounding, by a few nanoseconds
		now++
	}
	for c.readAt(now-1) >= t {
		now--
	}
	return now
}

// Initial readings of clocks: of hosts that have been up for long, and of one that has just booted.
const (
	longUp = time.Hour
	justUp = time.Minute
)

// clockDrift returns how much faster than virtual time a node's clock runs, in millionths.
func (s *Sim) clockDrift(i int32) int64 {
	d := s.cfg.Drift
	if d == 0 {
		return 0
	}
	return int64(chance.Draw(s.cfg.Seed, useClock, uint64(i))%uint64(2*d+1)) - d
}

// wallClockAt returns n's wall clock at a virtual time, in Unix seconds.
func (n *node) wallClockAt(at time.Duration) int64 {
	return wallStart + int64((at+n.wallOffset)/time.Second)
}
