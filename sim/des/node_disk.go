package des

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
)

// disk is what survives a crash: the log of statements, as far as it is synced.
type disk struct {
	base           []stmt.Verified // the swarm's initial statements; shared
	tail           []stmt.Verified
	synced         int // entries of tail
	flushScheduled bool
	epoch          uint64
	votes          savedVotes

	fullUntil time.Duration // writes fail until then
	slow      time.Duration // extra time for each write
	slowUntil time.Duration // when slow ends
	rotten    int           // the first corrupt frame, counted from 1; 0: none
}

func (d *disk) syncedLog() []stmt.Verified { return slices.Concat(d.base, d.tail[:d.synced]) }

// truncateLog drops a frame and all that follow, as crdt does at the first damaged frame.
func (d *disk) truncateLog(frame int) {
	if frame < len(d.base) {
		d.base, d.tail, d.synced = d.base[:frame:frame], nil, 0
		return
	}
	d.synced = min(d.synced, frame-len(d.base))
	d.tail = d.tail[:d.synced:d.synced]
}

// serviceRestartDelay is how long the host's service manager waits before it restarts the daemon.
const serviceRestartDelay = 5 * time.Second

func (n *node) fsyncTime() time.Duration {
	d := n.sim.cfg.Fsync.draw(n.rng)
	if n.sim.now < n.disk.slowUntil {
		d += n.disk.slow
	}
	return d
}

// crashIfDiskFull reports whether a write fails. If so the daemon exits, as formd does when its log
// fails, and is restarted until there is room.
func (n *node) crashIfDiskFull() bool {
	if n.disk.fullUntil <= n.sim.now {
		return false
	}
	n.sim.Seen["a write failed"]++
	n.sim.Crash(int(n.i), false)
	n.sim.Do(serviceRestartDelay, func() { n.sim.Start(int(n.i)) })
	return true
}

// FillDisk makes all writes of a node fail for d.
func (s *Sim) FillDisk(i int, d time.Duration) {
	s.nodes[i].disk.fullUntil = max(s.nodes[i].disk.fullUntil, s.now+d)
	s.Seen["disk full"]++
}

// SlowDisk makes every write of a node take longer, by the given time, for d.
func (s *Sim) SlowDisk(i int, by, d time.Duration) {
	s.nodes[i].disk.slow, s.nodes[i].disk.slowUntil = by, s.now+d
	s.Seen["slow disk"]++
}

// Tear crashes a host in the middle of a write. A random part of the unsynced frames reaches the
// disk. The next frame is torn, and is dropped at the next start.
func (s *Sim) Tear(i int, rng *rand.Rand) {
	n := s.nodes[i]
	if !n.isUp {
		return
	}
	d := &n.disk
	if open := len(d.tail) - d.synced; open > 0 {
		d.synced += rng.IntN(open + 1)
		s.Seen["torn log"]++
	}
	s.Crash(i, true)
}

// Rot corrupts a random frame of a node's log. At the next start the log ends before that frame.
// The boot epoch and the votes are in other files and survive.
func (s *Sim) Rot(i int, rng *rand.Rand) {
	n := s.nodes[i]
	if frames := len(n.disk.base) + n.disk.synced; frames > 0 {
		n.disk.rotten = 1 + rng.IntN(frames)
		s.Seen["bit rot"]++
	}
}
