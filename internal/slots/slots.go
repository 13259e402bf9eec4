// Package slots shares a limited number of connections or requests, without ever taking one back.
//
// Guarantees: a party that is alone gets most slots, and always leaves some for others. When slots are short, the
// party with the most is refused first, so the shares become equal as connections end.
package slots

import "sync"

// Pool is safe for concurrent use.
type Pool struct {
	mu    sync.Mutex
	free  int
	taken map[share]int
}

type share struct {
	rank  int
	party string
}

// New returns a Pool with so many slots.
func New(total int) *Pool { return &Pool{free: total, taken: map[share]int{}} }

// Take takes a slot that counts for each of the parties, such as a site and its owner. Of the slots that
// others leave, the first party may have 7/8, the second 15/16, and so on. release may be called repeatedly.
func (p *Pool) Take(parties ...string) (release func(), ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for rank, party := range parties {
		if p.taken[share{rank, party}] >= p.free*(8<<rank-1) {
			return nil, false
		}
	}
	p.add(parties, 1)
	held := 1
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.add(parties, -held)
		held = 0
	}, true
}

func (p *Pool) add(parties []string, n int) {
	p.free -= n
	for rank, party := range parties {
		s := share{rank, party}
		if p.taken[s] += n; p.taken[s] == 0 {
			delete(p.taken, s)
		}
	}
}

// Free returns the number of slots that nobody has.
func (p *Pool) Free() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.free
}

// Taken returns the number of slots for which Take got this party first.
func (p *Pool) Taken(party string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.taken[share{0, party}]
}
