package p2p

import (
	"fmt"
	"maps"
	"math"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
)

// Each offence adds 1 to a peer's score, which then decays. A single offence may be a bug and has
// no effect. Repeated offences ban the peer for 5 to 15 minutes.
const (
	penaltyHalfLife = 5 * time.Minute
	banScore        = 8.0  // score that starts a ban
	unbanScore      = 4.0  // score that ends a ban
	maxPenalty      = 32.0 // maximum score
	// penaltyPeers limits the table. The peer with the lowest score is evicted.
	penaltyPeers = 1024
)

// penalties tracks the offences of peers. It is safe for concurrent use.
type penalties struct {
	now   func() time.Time // monotonic
	mu    sync.Mutex
	peers map[peer.ID]*penalty
	by    map[string]uint64 // total offences, by kind
}

type penalty struct {
	score  float64 // as of the time at
	at     time.Time
	banned bool // until the score falls to unbanScore
}

func newPenalties(now func() time.Time) *penalties {
	return &penalties{now: now, peers: make(map[peer.ID]*penalty), by: make(map[string]uint64)}
}

// addOffence counts an offence. It reports whether the peer is banned, and whether the ban is new.
func (p *penalties) addOffence(id peer.ID, what string) (out, fresh bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.by[what]++
	e := p.peers[id]
	if e == nil {
		p.evictIfFull()
		e = &penalty{at: p.now()}
		p.peers[id] = e
	}
	e.decayTo(p.now())
	e.score = min(e.score+1, maxPenalty)
	fresh = !e.banned && e.score >= banScore
	e.banned = e.banned || fresh
	return e.banned, fresh
}

// remainingBan returns zero for a peer that is not banned.
func (p *penalties) remainingBan(id peer.ID) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.peers[id]
	if e == nil {
		return 0
	}
	e.decayTo(p.now())
	if !e.banned {
		return 0
	}
	return time.Duration(math.Log2(e.score/unbanScore) * float64(penaltyHalfLife))
}

// banStats returns the number of banned peers, and the total offences by kind.
func (p *penalties) banStats() (n int, by map[string]uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.now()
	for _, e := range p.peers {
		e.decayTo(now)
		if e.banned {
			n++
		}
	}
	return n, maps.Clone(p.by)
}

func (p *penalties) evictIfFull() {
	if len(p.peers) < penaltyPeers {
		return
	}
	var least peer.ID
	now := p.now()
	for id, e := range p.peers {
		e.decayTo(now)
		if least == "" || e.score < p.peers[least].score {
			least = id
		}
	}
	delete(p.peers, least)
}

func (e *penalty) decayTo(now time.Time) {
	e.score *= math.Exp2(-float64(max(0, now.Sub(e.at))) / float64(penaltyHalfLife))
	e.at = now
	if e.score <= unbanScore {
		e.banned = false
	}
}

// Offence records behaviour that no honest peer shows. A frequent offender is disconnected, and is
// neither admitted nor dialled until its score has decayed. what is one of a few fixed labels.
func (n *Node) Offence(p peer.ID, what string) {
	out, fresh := n.penalties.addOffence(p, what)
	if !out {
		return
	}
	if fresh {
		n.log.Warn("peer is refused for repeated offences", "peer", p, "reason", what, "for", n.penalties.remainingBan(p).Round(time.Second))
	}
	// Close asynchronously: the caller may hold a lock that closing the connection needs.
	n.tasks.run(func() {
		if err := n.inner.Network().ClosePeer(p); err != nil {
			n.log.Debug("close connections", "peer", p, "err", err)
		}
	})
}

// Blocks is the offence label for the block exchange: wrong data, or a protocol violation.
const Blocks = "blocks"

// Broke calls Offence, and logs err at most once a minute for each peer.
func (n *Node) Broke(p peer.ID, what string, err error) {
	if n.shouldLogPeer(p) {
		n.log.Warn("a peer violated the protocol", "peer", p, "reason", what, "err", err)
	}
	n.Offence(p, what)
}

// banError returns the refusal to send to a banned peer, or nil.
func (n *Node) banError(p peer.ID) error {
	left := n.penalties.remainingBan(p)
	if left == 0 {
		return nil
	}
	return fmt.Errorf("%s is refused for %s more: it broke the rules again and again", p, left.Round(time.Second))
}

// streamRefused counts a stream that exceeded a resource limit, and occasionally logs its peer.
func (n *Node) streamRefused(p peer.ID, err error) {
	n.streamsRefused.Add(1)
	if n.shouldLogPeer(p) {
		n.log.Info("refused streams of a peer", "peer", p, "reason", "rate", "err", err)
	}
}

// shouldLogPeer returns true at most once a minute for each peer.
func (n *Node) shouldLogPeer(p peer.ID) bool {
	now := time.Now()
	n.loggedMu.Lock()
	defer n.loggedMu.Unlock()
	if now.Sub(n.loggedAt[p]) < time.Minute {
		return false
	}
	if len(n.loggedAt) >= penaltyPeers {
		clear(n.loggedAt)
	}
	n.loggedAt[p] = now
	return true
}
