package copies

import (
	"context"
	"sync"
)

// SetAbsent makes this node end the streams of other nodes and answer none of their requests, or lets it answer again.
// It is for a node that cannot write to its disk: its holders drop it from their records, and it objects to no takeover.
// The rules allow that at any moment, because it equals a partition. SetAbsent never waits for the disk.
func (s *Service) SetAbsent(absent bool) {
	p := &s.presence
	p.current()
	p.mu.Lock()
	defer p.mu.Unlock()
	if absent {
		p.end()
	} else if p.lasts.Err() != nil {
		p.lasts = nil
	}
}

// presence has its own lock, because the Service holds its locks while it stores votes.
type presence struct {
	mu    sync.Mutex
	lasts context.Context
	end   context.CancelFunc
}

// current returns a context that ends when the node becomes absent.
func (p *presence) current() context.Context {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lasts == nil {
		p.lasts, p.end = context.WithCancel(context.Background())
	}
	return p.lasts
}
