package statesync

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// Lag estimates how far this node is behind its peers, from its sessions and its disk.
type Lag struct {
	Peers  int           // peers with a successful session
	Differ int           // of those, peers whose sessions all exchanged statements for DiffersAfter or longer
	For    time.Duration // the longest such time
	Last   time.Duration // since the last successful session; negative if there was none
	// Behind means that writes to the log fail, so the node acknowledges nothing.
	Behind bool
}

// DiffersAfter is how long every session with a peer must exchange statements before Lag counts the
// peer. It is long because a busy swarm always has some statement in transit.
const DiffersAfter = 5 * time.Minute

// maxCompared is the most peers in a syncHistory. The least recently seen one is evicted.
const maxCompared = 1024

// syncHistory records the outcome of the sessions with each peer. It is safe for concurrent use.
type syncHistory struct {
	mu    sync.Mutex
	peers map[peer.ID]*peerHistory
	last  time.Duration
	any   bool
}

// peerHistory measures time since boot.
type peerHistory struct {
	last         time.Duration // the last successful session
	differsSince time.Duration // the first of the consecutive sessions that exchanged statements
	differs      bool
}

// recordSession records a successful session, and whether it exchanged a statement.
func (c *syncHistory) recordSession(p peer.ID, moved bool, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.peers == nil {
		c.peers = map[peer.ID]*peerHistory{}
	}
	e := c.peers[p]
	if e == nil {
		c.evictOldest()
		e = &peerHistory{}
		c.peers[p] = e
	}
	if moved && !e.differs {
		e.differsSince = now
	}
	e.last, e.differs = now, moved
	c.last, c.any = now, true
}

func (c *syncHistory) evictOldest() {
	if len(c.peers) < maxCompared {
		return
	}
	oldest := slices.MinFunc(slices.Collect(maps.Keys(c.peers)), func(a, b peer.ID) int { return cmp.Compare(c.peers[a].last, c.peers[b].last) })
	delete(c.peers, oldest)
}

func (c *syncHistory) lagAt(now time.Duration) Lag {
	c.mu.Lock()
	defer c.mu.Unlock()
	l := Lag{Peers: len(c.peers), Last: -1}
	if c.any {
		l.Last = now - c.last
	}
	for _, e := range c.peers { // any order: a count and a maximum
		if d := e.last - e.differsSince; e.differs && d >= DiffersAfter {
			l.Differ++
			l.For = max(l.For, d)
		}
	}
	return l
}

// Lag reports how far this node may be behind its peers.
func (r *Replica) Lag() Lag {
	l := r.history.lagAt(r.cfg.Boot())
	r.mu.Lock()
	defer r.mu.Unlock()
	l.Behind = r.backlog.failing || r.backlog.rewrite
	return l
}
