package limits

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"reflect"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/formthefog/formation/fogvm/vmhost/flowlog"
	"github.com/formthefog/formation/internal/fairshare"
	"github.com/formthefog/formation/internal/wakeup"
)

// Rules say how a node treats the guests of strangers.
type Rules struct {
	// Limits apply to all of these guests together.
	Limits Limits
	// IsStranger classifies a VM's owner key. It is asked again every few seconds.
	IsStranger func(owner string) bool
	// Flows gets their outgoing flows.
	Flows *flowlog.Log
}

// Sharer divides the limits of its Rules between the guests that it follows. It is safe for concurrent use.
type Sharer struct {
	rules     Rules
	onBlocked func(vm string, to netip.AddrPort)
	wake      chan struct{} // buffered

	mu     sync.Mutex
	guests map[string]*follower // by run
	level  Rates                // the limits of each stranger's guest
	shared bool
}

// follower is the Sharer's end of one stream.
type follower struct {
	guest flowlog.Guest
	run   string
	wake  chan struct{} // buffered

	// Under Sharer.mu:
	limited   bool
	use, want Rates

	mu          sync.Mutex
	source      *flowlog.Source // nil while the guest has no limits
	lastBlocked time.Time
}

// NewSharer calls onBlocked now and then while a guest tries to reach closed ports.
func NewSharer(p Rules, onBlocked func(vm string, to netip.AddrPort)) *Sharer {
	return &Sharer{rules: p, onBlocked: onBlocked, wake: make(chan struct{}, 1), guests: map[string]*follower{}, level: p.Limits.Rates}
}

// FirstLimits returns the limits with which a guest of this owner starts; nil: none. s may be nil.
func (s *Sharer) FirstLimits(owner string) *Limits {
	if s == nil || !s.rules.IsStranger(owner) {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return &Limits{s.level, s.rules.Limits.ClosedPorts}
}

// quietInterval is how soon guests learn of saved flows, and of a change of the operators.
const quietInterval = 10 * time.Second

// Run adjusts the limits until ctx ends.
func (s *Sharer) Run(ctx context.Context) {
	quiet := time.NewTicker(quietInterval)
	defer quiet.Stop()
	for {
		busy := s.divide()
		if !wakeup.Sleep(ctx, shareInterval) {
			return
		} else if busy {
			continue
		}
		if !wakeup.WaitEither(ctx, s.wake, quiet.C) {
			return
		}
	}
}

// headroom is how many times its use a guest may want next. A guest that a busy neighbour holds down on
// a full link shows little use, and so regains its share in a few steps.
const headroom = 3

// divide sets the level. It returns false if nothing changes until the next report.
func (s *Sharer) divide() (busy bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, level := range s.level.fields() {
		total := *s.rules.Limits.fields()[i]
		var wants []uint64
		for _, f := range s.guests { // any order: Level sorts
			want := f.want.fields()[i]
			if f.limited {
				*want = max(headroom*min(*f.use.fields()[i], total), *want*3/4) // a pause lends only slowly
				wants, busy = append(wants, *want), busy || *want > total/100
			}
		}
		s.shared = len(wants) > 1
		if total == 0 {
			continue
		}
		// QEMU forgives its debts at each change, so small changes are left out.
		next, equal := max(fairshare.Level(total, wants), 1), total/uint64(max(len(wants), 1))
		if max(next, *level)-min(next, *level) > next/20 || *level < equal || next == total {
			*level = next
		}
	}
	for _, f := range s.guests { // any order: independent
		wakeup.Send(f.wake)
	}
	return busy
}

// ErrFollowed means that the Sharer has another stream to the same shim.
var ErrFollowed = errors.New("the shim has a stream already")

// Follow talks to a Limiter until c or ctx ends. It closes c, and returns nil after the Limiter's last report.
func (s *Sharer) Follow(ctx context.Context, c net.Conn, guest flowlog.Guest) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { c.Close() })
	lines := newLineReader(c)
	var greeting hello
	if err := lines.next(&greeting); err != nil {
		return err
	}
	// The VM's ID keeps a shim from posing as another. The cut bounds the log's state.
	f := &follower{guest: guest, run: fmt.Sprintf("%s %.32s", guest.VM, greeting.Run), wake: make(chan struct{}, 1)}
	if !s.add(f) {
		return ErrFollowed
	}
	defer s.remove(f)
	since := greeting.Since
	if since.IsZero() || since.After(time.Now()) {
		since = time.Now()
	}
	if !greeting.Since.IsZero() { // it may have flows, also if its owner is no stranger any more
		f.source = s.rules.Flows.Attach(f.run, guest, since)
	}
	var writing sync.WaitGroup
	writing.Go(func() { s.sendUpdates(ctx, c, f) })
	err := s.readReports(ctx, lines, f)
	cancel()
	writing.Wait()
	if f.source != nil {
		f.source.Detach(err == nil)
	}
	return err
}

func (s *Sharer) add(f *follower) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.guests[f.run] != nil {
		return false
	}
	s.guests[f.run] = f
	return true
}

func (s *Sharer) remove(f *follower) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.guests, f.run)
	wakeup.Send(s.wake)
}

func (s *Sharer) sendUpdates(ctx context.Context, c net.Conn, f *follower) {
	out := json.NewEncoder(c)
	for sent := (*update)(nil); ; {
		if u := s.nextUpdate(f); sent == nil || !reflect.DeepEqual(u, *sent) {
			sent = &u
			if out.Encode(u) != nil {
				return // the reading side reports the error, after the last flows
			}
		}
		if !wakeup.Wait(ctx, f.wake) {
			return
		}
	}
}

func (s *Sharer) nextUpdate(f *follower) (u update) {
	u.Limits = s.FirstLimits(f.guest.Owner)
	f.mu.Lock()
	if f.source == nil && u.Limits != nil {
		f.source = s.rules.Flows.Attach(f.run, f.guest, time.Now())
	}
	if f.source != nil {
		u.Saved = f.source.SavedMark()
	}
	f.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if limited := u.Limits != nil; limited != f.limited {
		f.limited = limited
		wakeup.Send(s.wake)
	}
	u.Shared = f.limited && s.shared
	return u
}

func (s *Sharer) readReports(ctx context.Context, lines lineReader, f *follower) error {
	const bytesPerSecond = 4 << 20 // bounds the work that a hostile shim can cause
	pace := rate.NewLimiter(bytesPerSecond, 2*bytesPerSecond)
	for {
		var r report
		if err := lines.next(&r); err != nil {
			return err
		}
		s.mu.Lock()
		if f.use != r.Use {
			f.use = r.Use
			wakeup.Send(s.wake)
		}
		s.mu.Unlock()
		if blocked := f.logFlows(r); blocked.IsValid() {
			s.onBlocked(f.guest.VM, blocked)
		}
		if r.Last {
			return nil
		}
		if err := pace.WaitN(ctx, len(lines.Bytes())+4<<10); err != nil {
			return err
		}
	}
}

// blockedInterval is the least time between two calls of onBlocked for one guest.
const blockedInterval = 10 * time.Minute

// logFlows returns the address for onBlocked, or none.
func (f *follower) logFlows(r report) (blocked netip.AddrPort) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.source == nil {
		return blocked
	}
	flows := make([]flowlog.Flow, 0, len(r.Flows))
	for _, x := range r.Flows {
		if x.Blocked || !x.From.IsValid() {
			x.From = flowlog.NoSource
		}
		flows = append(flows, flowlog.Flow{UDP: x.Protocol == "udp", From: x.From, To: x.To, Start: x.Start, Seen: x.Seen})
		if x.Blocked && x.To.IsValid() && x.To.Addr().Zone() == "" && time.Since(f.lastBlocked) >= blockedInterval {
			blocked, f.lastBlocked = x.To, time.Now()
		}
	}
	for _, d := range r.Dropped {
		f.source.AddOverflow(d.From, d.To)
	}
	f.source.Add(flows, r.Mark)
	if !r.More {
		f.source.CaughtUp()
	}
	return blocked
}
