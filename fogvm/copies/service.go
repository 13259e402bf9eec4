package copies

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/copies/disklog"
	"github.com/formthefog/formation/internal/wakeup"
)

// Service keeps this node's parts in the data of all replicas. It is safe for concurrent use.
type Service struct {
	cfg     Config
	pace    *rate.Limiter // of catching up; nil: no limit
	changed chan struct{}
	added   chan struct{}       // wakes Run for a new part
	serving *semaphore.Weighted // one token per request that has yet to be answered
	life    context.Context
	end     context.CancelFunc // ends life, when Run ends

	stopsVMs   atomic.Bool // see SayGoodbye
	isPrepared atomic.Bool // Config.Dir has its marker

	mu      sync.Mutex
	parts   map[string]*part
	wants   map[string]Want // nil before the first Set
	streams sync.WaitGroup  // calls of Serve, and departures; Add needs mu and life

	departures map[string]*departure // under mu

	presence presence
}

// maxRequests limits the requests that wait for their answer at once.
const maxRequests = 256

// New loads the votes of an earlier run. Call Run to start the Service.
func New(cfg Config) (*Service, error) {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.FS = cmp.Or(cfg.FS, disklog.OS)
	s := &Service{cfg: cfg, parts: map[string]*part{}, departures: map[string]*departure{},
		changed: make(chan struct{}, 1), added: make(chan struct{}, 1), serving: semaphore.NewWeighted(maxRequests)}
	s.life, s.end = context.WithCancel(context.Background())
	if cfg.Speed > 0 {
		s.pace = rate.NewLimiter(rate.Limit(cfg.Speed), paceBurst)
	}
	all, err := s.loadMemberships()
	if err != nil {
		return nil, fmt.Errorf("copies: %w", err)
	}
	for id, m := range all {
		s.parts[id] = newPart(s, id, m)
	}
	return s, nil
}

// Run works until ctx ends, and then returns nil. Running VMs keep their logs.
func (s *Service) Run(ctx context.Context) error {
	defer context.AfterFunc(ctx, s.end)()
	var loops sync.WaitGroup
	for ctx.Err() == nil {
		s.mu.Lock()
		for _, p := range s.parts {
			if !p.started {
				p.started = true
				loops.Go(func() { p.run(ctx) })
			}
		}
		s.mu.Unlock()
		wakeup.Wait(ctx, s.added)
	}
	s.mu.Lock()
	s.end()
	s.mu.Unlock()
	s.streams.Wait()
	loops.Wait()
	return nil
}

// Set replaces the wishes of the plan.
func (s *Service) Set(wants []Want) {
	next := make(map[string]Want, len(wants))
	for _, w := range wants {
		next[w.ID] = w
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	before := s.wants
	s.wants = next
	for id, w := range next {
		if w.Hold && !w.Deleted && idPattern.MatchString(id) {
			s.addPart(id)
		}
	}
	for id, p := range s.parts {
		if before == nil || !reflect.DeepEqual(before[id], next[id]) {
			wakeup.Send(p.replanned)
		}
	}
	s.planDepartures()
}

// addPart returns the part for id, and creates a blank one if there is none. It needs s.mu.
func (s *Service) addPart(id string) *part {
	p := s.parts[id]
	if p == nil {
		p = newPart(s, id, membership{})
		s.parts[id] = p
		wakeup.Send(s.added)
	}
	return p
}

func (s *Service) findPart(id string) *part {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.parts[id]
}

// wantOf returns the wish for id. planned is false before the first Set.
func (s *Service) wantOf(id string) (w Want, planned bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w = s.wants[id]
	w.HandTo = cmp.Or(w.HandTo, s.consentedTarget(id))
	return w, s.wants != nil
}

// retire removes a part that is no member and is not to become one, and reports whether it did.
func (s *Service) retire(p *part) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := s.wants[p.id]; p.member.ID != 0 || w.Hold && !w.Deleted {
		return false
	}
	p.retired = true
	delete(s.parts, p.id)
	return true
}

// Statuses returns, by ID, the status of each replica in whose data this node has a part.
func (s *Service) Statuses() map[string]Status {
	out, targets := s.collectStatuses()
	for p, target := range targets { // this reads files, so it needs to run without the locks
		p.noteNewCheckpoints(out[p.id].Peers, target)
	}
	return out
}

// collectStatuses also returns the targets of moves.
func (s *Service) collectStatuses() (map[string]Status, map[*part]stmt.Key) {
	s.mu.Lock()
	defer s.mu.Unlock()
	out, targets := make(map[string]Status, len(s.parts)), map[*part]stmt.Key{}
	for id, p := range s.parts {
		if status, isMember := p.status(s.wants[id]); isMember {
			if d := s.departures[id]; d != nil {
				status.Move = d.Move
			}
			status.MovesLive = s.cfg.VMs != nil
			out[id] = status
			if target := s.wants[id].Target; !target.IsZero() {
				targets[p] = target
			}
		}
	}
	return out, targets
}

// Has reports whether this node has a part in a replica's data.
func (s *Service) Has(id string) bool {
	p := s.findPart(id)
	return p != nil && p.membership().isActive()
}

// Changed delivers a value after Statuses has changed in more than times and sizes.
func (s *Service) Changed() <-chan struct{} { return s.changed }
