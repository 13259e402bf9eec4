package fair

import "github.com/libp2p/go-libp2p/core/peer"

// Deprecated: Use [Semaphore.Acquire].
func (s *Semaphore) Enter(p peer.ID, drop func()) *Place { return s.Acquire(p, drop) }

// Deprecated: Use [Semaphore.Release].
func (s *Semaphore) Leave(p *Place) { s.Release(p) }

// Deprecated: Use [Semaphore].
type Places = Semaphore
