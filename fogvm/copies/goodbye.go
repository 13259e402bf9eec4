package copies

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
)

// A standby that stops in order first has its holder drop it from the record. Its own vote still counts
// then. So no flush waits for it, even if the other nodes stop one after the other.

const (
	// goodbyeLimit is how long a standby waits to be dropped. The holder may lack a quorum.
	goodbyeLimit = 3 * time.Second
	// goodbyeLasts is how long a holder keeps a node out of the record after its last goodbye.
	goodbyeLasts = 2 * time.Second
)

// SayGoodbye returns when no running VM's flushes wait for this node any more, or when ctx ends. Call it
// before ending Run. stopsVMs tells that this node's own VMs are shutting down; their standbys then stay
// until they have, even if they are stopping too.
func (s *Service) SayGoodbye(ctx context.Context, stopsVMs bool) {
	s.stopsVMs.Store(stopsVMs)
	s.mu.Lock()
	parts := slices.Collect(maps.Values(s.parts))
	s.mu.Unlock()
	var all sync.WaitGroup
	for _, p := range parts {
		all.Go(func() { p.sayGoodbye(ctx) })
	}
	all.Wait()
}

func (p *part) sayGoodbye(ctx context.Context) {
	for until := time.Now().Add(goodbyeLimit); time.Now().Before(until); {
		m := p.membership()
		holder := m.Voter.Accepted.Holder.Node
		if !m.isActive() || holder.IsZero() || holder == p.s.cfg.Self || p.s.cfg.IsDead(holder) {
			return
		}
		a, err := p.ask(ctx, holder, request{Op: opAsk, Origin: m.Origin, Goodbye: true})
		if a.StopsVM {
			until = time.Now().Add(goodbyeLimit)
		}
		if err != nil || !a.Depends || !wakeup.Sleep(ctx, 2*busyTick) {
			return
		}
	}
}

// noteGoodbye completes the answer to a node that is about to stop.
func (p *part) noteGoodbye(from stmt.Key, a *answer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	rule := p.lead.rule
	if !p.lead.lent || !rule.Holds() || !slices.Contains(nodesOf(slices.Concat(rule.Chosen.Members(), rule.Newest().Members())), from) {
		return // without a VM nothing waits, and the record had better keep its copies
	}
	if p.s.stopsVMs.Load() {
		a.Depends, a.StopsVM = true, true
		return
	}
	if p.goodbyes == nil {
		p.goodbyes = map[stmt.Key]time.Time{}
	}
	p.goodbyes[from] = time.Now()
	isLastOfStrict := rule.Chosen.Mode == rules.Strict && len(rule.Chosen.Standbys) == 1
	a.Depends = len(rule.Pending) > 0 || slices.Contains(nodesOf(rule.Chosen.Standbys), from) && !isLastOfStrict
	wakeup.Send(p.wake)
}

// leavingNodes returns the nodes that have just said goodbye.
func (p *part) leavingNodes() []stmt.Key {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.goodbyes, func(_ stmt.Key, at time.Time) bool { return time.Since(at) > goodbyeLasts })
	return slices.Collect(maps.Keys(p.goodbyes))
}
