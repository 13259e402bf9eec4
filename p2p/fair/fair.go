// Package fair is a semaphore that shares a limited number of places fairly between peers.
//
// No peer gets more than its own limit. When all places are in use, the peer with the most loses
// its oldest place to a peer with at least two fewer. A few peers that keep idle places therefore
// cannot lock others out. The work that loses a place is asked to stop, but may not stop at once.
package fair

import (
	"slices"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"
)

// Semaphore hands out places to peers. Its methods are safe for concurrent use.
type Semaphore struct {
	total, each int

	mu    sync.Mutex
	peers map[peer.ID][]*Place // the oldest first
	taken int
}

// Place is one place that a peer has acquired.
type Place struct {
	peer peer.ID
	drop func()
}

// New returns a semaphore with total places, of which one peer may have at most each.
func New(total, each int) *Semaphore {
	return &Semaphore{total: total, each: each, peers: map[peer.ID][]*Place{}}
}

// Acquire acquires a place for p, or returns nil if none is available. Release it with Release. If
// another peer gets the place, drop is called once, in its own goroutine, to stop the work.
func (s *Semaphore) Acquire(p peer.ID, drop func()) *Place {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.peers[p]) >= s.each {
		return nil
	}
	if s.taken >= s.total {
		greedy := s.peerWithMost()
		if len(s.peers[greedy]) < len(s.peers[p])+2 {
			return nil
		}
		victim := s.peers[greedy][0]
		s.removePlace(victim)
		go victim.drop() // may block on the network
	}
	out := &Place{p, drop}
	s.peers[p] = append(s.peers[p], out)
	s.taken++
	return out
}

// Release releases a place. It does nothing if another peer has got the place.
func (s *Semaphore) Release(p *Place) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removePlace(p)
}

// Taken returns the number of places in use.
func (s *Semaphore) Taken() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.taken
}

func (s *Semaphore) peerWithMost() (out peer.ID) {
	for p, list := range s.peers {
		if n := len(s.peers[out]); len(list) > n || len(list) == n && p < out {
			out = p
		}
	}
	return out
}

func (s *Semaphore) removePlace(p *Place) {
	list := s.peers[p.peer]
	i := slices.Index(list, p)
	if i < 0 {
		return // another peer got the place
	}
	s.taken--
	s.peers[p.peer] = slices.Delete(list, i, i+1)
	if len(list) == 1 {
		delete(s.peers, p.peer)
	}
}
