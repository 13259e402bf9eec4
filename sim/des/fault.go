package des

import (
	"slices"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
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

// Absent keeps nodes out of the swarm until Join. Call it before Boot.
func (s *Sim) Absent(nodes ...int) {
	for _, i := range nodes {
		s.nodes[i].isAbsent = true
	}
}

// Join starts an absent node for the first time. It knows only its ticket and its admission, and
// gets the rest from its peers.
func (s *Sim) Join(i int) {
	n := s.nodes[i]
	if !n.isAbsent {
		return
	}
	n.isAbsent = false
	n.disk.base = s.admissionOf(n)
	s.Start(i)
	s.Seen["join"]++
}

// admissionOf returns the statements that a newcomer starts with: those of the root key that admit
// it and all owners.
func (s *Sim) admissionOf(n *node) []stmt.Verified {
	return lists.Filter(s.genesis, func(v stmt.Verified) bool {
		st := v.Statement()
		admitted := s.members[st.ID] // zero unless the statement admits a node
		return st.Author == s.root && (admitted == n.key || admitted == stmt.Key{})
	})
}

// Kill removes a host for good.
func (s *Sim) Kill(i int) {
	s.Crash(i, true)
	s.nodes[i].isGone = true
	s.Seen["kill"]++
}

// Gone reports whether a node was removed for good.
func (s *Sim) Gone(i int) bool { return s.nodes[i].isGone }

// Awaited reports whether a node has yet to join.
func (s *Sim) Awaited(i int) bool { return s.nodes[i].isAbsent }

// clogs holds back all messages to and from some nodes. Their links stay up but nothing gets
// through, as when a queue on the path is full.
type clogs struct {
	nodes []int32
	held  []event
}

func (c *clogs) isClogged(i int32) bool { return len(c.nodes) > 0 && slices.Contains(c.nodes, i) }

// holdBack keeps a message if either end is clogged, and reports whether it did.
func (c *clogs) holdBack(e *event) bool {
	if !c.isClogged(e.from) && !c.isClogged(e.node) {
		return false
	}
	c.held = append(c.held, *e)
	return true
}

// Clog holds back all messages to and from a node until Unclog.
func (s *Sim) Clog(i int) {
	if c := &s.clogs; !slices.Contains(c.nodes, int32(i)) {
		c.nodes = append(c.nodes, int32(i))
		s.Seen["clog"]++
	}
}

// Unclog releases the messages that were held back for a node, all at once.
func (s *Sim) Unclog(i int) {
	c := &s.clogs
	at := slices.Index(c.nodes, int32(i))
	if at < 0 {
		return
	}
	c.nodes = slices.Delete(c.nodes, at, at+1)
	held := c.held
	c.held = nil
	for _, e := range held {
		e.at = s.now + time.Microsecond
		s.pushEvent(e) // held back again if the other end is clogged
	}
	s.Seen["unclog"]++
}

// Clogged returns the clogged nodes, in the order in which they were clogged.
func (s *Sim) Clogged() []int {
	return lists.Map(s.clogs.nodes, func(i int32) int { return int(i) })
}
