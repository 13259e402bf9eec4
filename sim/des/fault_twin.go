package des

import (
	"slices"
	"time"

	"github.com/formthefog/formation/sim/chance"
)

// A twin is a second host that starts with a copy of a node's disk, including its key. Package crdt
// makes one of the two yield, and voters tell them apart by their run IDs.

type diskCopy struct {
	of int32
	disk
}

// runID identifies the host until its next boot, like reconcile.HostRunID. It is 0 in runs without
// twins, which do not need it.
func (n *node) runID() uint64 {
	if !n.sim.cfg.Copies {
		return 0
	}
	return chance.Mix(uint64(n.i)+1, uint64(n.boots)) | 1
}

// Copy saves a copy of a node's disk. If down is positive, the daemon stops first and starts again
// after that time.
func (s *Sim) Copy(i int, down time.Duration) {
	n := s.nodes[i]
	if down > 0 {
		s.Crash(i, false)
		s.Do(down, func() { s.Start(i) })
	}
	s.lastCopy = &diskCopy{n.i, n.disk}
	s.lastCopy.tail = slices.Clone(n.disk.tail[:n.disk.synced])
	s.Seen["a disk was copied"]++
}

// Clone starts an absent host from the last copy, and returns the node that was copied. Messages to
// the node's key go to the twin until one of the two yields.
func (s *Sim) Clone() (original int, ok bool) {
	at := slices.IndexFunc(s.nodes, func(n *node) bool { return n.isAbsent })
	if s.lastCopy == nil || at < 0 {
		return 0, false
	}
	n, o := s.nodes[at], s.nodes[s.lastCopy.of]
	n.isAbsent, n.priv, n.key, n.disk = false, o.priv, o.key, s.lastCopy.disk
	n.disk.tail = slices.Clone(n.disk.tail)
	s.index[n.key] = n.i
	s.Start(at)
	s.Seen["a copy started"]++
	return int(o.i), true
}

// retireTwin removes a host that yielded to its twin. Its daemon stops planning and closes all
// connections, and its leased VMs pause at once.
func (s *Sim) retireTwin(n *node) {
	if !n.isUp {
		return
	}
	for _, v := range n.vms { // any order: entries are independent
		v.leaseEndsAt = min(v.leaseEndsAt, n.bootTime())
	}
	n.stopDaemon(false)
	n.isGone = true
	for _, o := range s.nodes {
		if o.key == n.key && !o.isGone {
			s.index[n.key] = o.i
		}
	}
	s.Seen["a machine gave way to another with its key"]++
}

// isTwinCheckDone reports whether n may act on the state that it synchronised at began, because no
// twin has answered. alone is true if n has no peer to ask.
func (n *node) isTwinCheckDone(began time.Duration, alone bool) bool {
	return n.regs.MayDecide(began, n.bootTime(), alone)
}
