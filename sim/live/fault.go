package live

import (
	"time"

	"github.com/formthefog/formation/internal/lists"
)

// Partition splits the network. A node reaches only the nodes in its own group. Nodes in no group
// belong to the first.
func (s *Swarm) Partition(groups ...[]int) {
	s.Seen["partition"]++
	s.net.withLock(func() {
		clear(s.net.side)
		for g, nodes := range groups {
			for _, i := range nodes {
				s.net.side[i] = g
			}
		}
	})
}

// Heal ends all cuts and partitions.
func (s *Swarm) Heal() {
	s.Seen["heal"]++
	s.net.withLock(func() {
		clear(s.net.side)
		clear(s.net.cut)
	})
}

// Cut drops all packets in one direction.
func (s *Swarm) Cut(from, to int) {
	s.Seen["cut"]++
	s.net.withLock(func() { s.net.cut[link{from, to}] = true })
}

// Lossy sets the probabilities that a packet is lost, and that it is duplicated.
func (s *Swarm) Lossy(loss, duplicate float64) {
	s.Seen["loss"]++
	s.net.withLock(func() { s.net.cfg.Loss, s.net.cfg.Duplicate = loss, duplicate })
}

// Crash ends a node at once. If machine is true, it loses what it has not synced. Otherwise, as
// with kill -9, it loses only what it has not written. Start restarts it.
func (s *Swarm) Crash(i int, machine bool) {
	n := s.nodes[i]
	if machine && s.fleet != nil {
		s.fleet.LosePower(i)
	}
	if n.up {
		s.Seen["crash"]++
		n.crash(machine)
	}
}

type heldPacket struct {
	from *socket
	to   *socket
	load []byte
}

// holdIfClogged keeps a packet if either end is clogged, and reports whether it did. The caller
// holds mu.
func (n *network) holdIfClogged(from, to *socket, load []byte) bool {
	if !n.clogged[from.node] && !n.clogged[to.node] {
		return false
	}
	if len(n.waiting) < maxQueued*len(n.side) {
		n.waiting = append(n.waiting, heldPacket{from, to, load})
	}
	return true
}

// Clog holds back all packets to and from a node until Unclog.
func (s *Swarm) Clog(i int) {
	s.Seen["clog"]++
	s.net.withLock(func() { s.net.clogged[i] = true })
}

// Unclog releases the packets that were held back.
func (s *Swarm) Unclog(i int) {
	s.Seen["unclog"]++
	var free []heldPacket
	s.net.withLock(func() {
		s.net.clogged[i] = false
		free, s.net.waiting = s.net.waiting, nil
	})
	for _, h := range free { // held back again if the other end is clogged
		s.net.sendPacket(h.from, h.to.at, h.load)
	}
}

// Clogged returns the clogged nodes.
func (s *Swarm) Clogged() []int { return lists.Filter(s.allNodes(), s.net.isClogged) }

// Slow adds a delay to every packet to a node. Zero removes it.
func (s *Swarm) Slow(i int, by time.Duration) {
	if by > 0 {
		s.Seen["slow"]++
	}
	s.net.withLock(func() { s.net.slow[i] = by })
}
