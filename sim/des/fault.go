package des

import (
	"slices"
	"time"

	"github.com/formthefog/formation/sim/chance"
)

// Nodes are identified by number, from 0.

// Crash ends a node's daemon at once, and loses what it has not synced to disk. If machine is true,
// the host and its VMs go down too.
func (s *Sim) Crash(i int, machine bool) {
	n := s.nodes[i]
	if !n.isUp {
		return
	}
	n.stopDaemon(machine)
	s.checks.downSince[n.i] = s.now
	s.Seen["crash"]++
}

// Start starts a node's daemon from its disk.
func (s *Sim) Start(i int) {
	n := s.nodes[i]
	if n.isUp || n.isAbsent || n.isGone {
		return
	}
	if d := &n.disk; d.rotten > 0 {
		d.truncateLog(d.rotten - 1)
		d.rotten = 0
	}
	if n.isHostDown {
		n.isHostDown, n.awakeAt = false, s.now
		n.clock.beganAt, n.clock.shows = s.now, justUp
	}
	n.shared = s.pool.acquireState(n.disk.syncedLog())
	n.startDaemon(false)
	delete(s.checks.downSince, n.i)
	s.Seen["restart"]++
}

// Stall freezes a node's daemon for d. Messages wait for it.
func (s *Sim) Stall(i int, d time.Duration) { s.pauseNode(i, d, false) }

// Suspend puts the whole host to sleep for d. Messages to it are lost and its VMs stand still. Its
// time since boot keeps running.
func (s *Sim) Suspend(i int, d time.Duration) { s.pauseNode(i, d, true) }

func (s *Sim) pauseNode(i int, d time.Duration, sleeps bool) {
	n := s.nodes[i]
	if !n.isUp || n.resumesAt > s.now+d {
		return
	}
	n.resumesAt, n.pauseIsSleep = s.now+d, sleeps
	n.schedule(d, evResume, 0, 0, nil)
	if sleeps {
		n.awakeAt = s.now + d
		s.checks.downSince[n.i] = s.now
		s.Do(d, func() { delete(s.checks.downSince, n.i) })
		s.Seen["suspend"]++
	} else {
		s.Seen["stall"]++
	}
}

// Stalls makes every node stall for d repeatedly, until the end of the run. The pauses between
// stalls are random, with the given mean.
func (s *Sim) Stalls(d, mean time.Duration) {
	for i := range s.nodes {
		rng := chance.Stream(s.cfg.Seed, useWorld, uint64(i))
		var next func()
		wait := func() time.Duration { return time.Duration(rng.ExpFloat64() * float64(mean)) }
		next = func() {
			s.Stall(i, d)
			s.Do(d+wait(), next)
		}
		s.Do(wait(), next)
	}
}

// LoseVotes makes a node that is down lose its votes, as if its disk were replaced.
func (s *Sim) LoseVotes(i int) {
	if n := s.nodes[i]; !n.isUp {
		n.disk.votes.memory = nil
		s.Seen["votes lost"]++
	}
}

// Slow adds a delay to every message to a node. Zero removes it.
func (s *Sim) Slow(i int, extra time.Duration) {
	s.net.extra[i] = extra
	if extra > 0 {
		s.Seen["slow"]++
	}
}

// Loss sets the probability that a message is lost.
func (s *Sim) Loss(p float64) { s.net.Loss = p }

// Cut stops messages in one direction.
func (s *Sim) Cut(from, to int) {
	s.net.cut[pair{int32(from), int32(to)}] = true
	s.reachabilityChanged()
}

// Partition splits the network. A node reaches only the nodes in its own list. Nodes in no list
// belong to the first.
func (s *Sim) Partition(sides ...[]int) {
	clear(s.net.side)
	s.net.sides = len(sides)
	for i, side := range sides {
		for _, n := range side {
			s.net.side[n] = int32(i)
		}
	}
	s.reachabilityChanged()
	s.Seen["partition"]++
}

// Heal ends all cuts and partitions. Nodes that were apart reconnect after a while, and
// synchronise.
func (s *Sim) Heal() {
	s.scheduleReunion()
	clear(s.net.side)
	clear(s.net.cut)
	s.net.sides = 0
	s.reachabilityChanged()
	s.Seen["heal"]++
}

// Drain starts or ends the drain of a node.
func (s *Sim) Drain(i int, on bool) {
	s.nodes[i].isDraining = on
	s.nodes[i].requestPlan()
}

// Split reports whether there is any cut or partition.
func (s *Sim) Split() bool { return s.net.isSplit() }

// Draining reports whether a node is draining.
func (s *Sim) Draining(i int) bool { return s.nodes[i].isDraining }

// Up reports whether a node's daemon runs.
func (s *Sim) Up(i int) bool { return s.nodes[i].isUp }

// Reachable returns the nodes that are up and awake.
func (s *Sim) Reachable() []int {
	var out []int
	for i, n := range s.nodes {
		if n.isUp && !n.isAsleep(s.now) {
			out = append(out, i)
		}
	}
	return slices.Clip(out)
}

// Jump moves a host's wall clock.
func (s *Sim) Jump(i int, by time.Duration) {
	s.nodes[i].wallOffset += by
	s.Seen["clock jump"]++
}
