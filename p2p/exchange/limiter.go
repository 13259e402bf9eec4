package exchange

import (
	"errors"
	"sync"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/p2p/fair"
)

// Limits on concurrent streams. Each costs a goroutine and about 1 MiB of buffers.
const (
	maxStreams     = 64
	maxPeerStreams = 8
)

var errFull = errors.New("exchange: too many bulk streams")

// limiter shares the stream limit fairly between peers, and lets close wait for running streams.
type limiter struct {
	places *fair.Semaphore

	mu      sync.Mutex
	closed  bool
	running sync.WaitGroup
}

func newLimiter() limiter {
	return limiter{places: fair.New(maxStreams, maxPeerStreams)}
}

// acquirePlace returns a place, or nil if none is free. drop is called at most once, to end the
// stream if another peer gets its place.
func (l *limiter) acquirePlace(p peer.ID, drop func()) *fair.Place {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil
	}
	place := l.places.Acquire(p, drop)
	if place != nil {
		l.running.Add(1)
	}
	return place
}

func (l *limiter) releasePlace(p *fair.Place) {
	l.places.Release(p)
	l.running.Done()
}

// close refuses new streams and waits for running ones.
func (l *limiter) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.running.Wait()
}
