package reconcile

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/lease"
	"github.com/formthefog/formation/crdt/lease/leasing"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// LeasedVMs controls the VMs that run under leases. *vmhost.Manager implements it.
type LeasedVMs interface {
	RunUntil(ctx context.Context, id string, until time.Duration) error
	List() []vmspec.Status
}

// LeasesConfig configures Leases. The fields of the first group are required.
type LeasesConfig struct {
	Self    stmt.Key
	Streams Streams
	View    func() *crdt.View
	VMs     LeasedVMs
	Dir     string // stores the votes
	// Ready reports whether the state is synchronised. Until then the node grants no lease, because
	// it may not know the current voters.
	Ready func() bool

	// Pause is the method of *vmhost.Manager. Without it, a VM pauses only when its lease ends. nil
	// means the method of VMs, if it has one.
	Pause func(ctx context.Context, id string) error

	// Run is the result of HostRunID, by which voters tell this host from a twin. It is 0 if
	// unknown.
	Run uint64
	// YieldedToTwin is closed when this node yields to a twin, another host with its key. No lease is
	// requested or renewed after that, and leased VMs pause. It may be nil.
	YieldedToTwin <-chan struct{}
	Times         lease.Times          // zero: lease.DefaultTimes
	Boot          string               // the boot ID; "": the kernel's
	Now           func() time.Duration // since boot; nil: boottime.Now
	Logger        *slog.Logger
}

// Leases votes on the leases of leased instances, and holds the leases of those that this node
// runs. It requests and renews the wanted leases, and tells each VM until when it may run. Its
// methods are safe for concurrent use.
type Leases struct {
	cfg          LeasesConfig
	log          *slog.Logger
	changed      chan struct{}
	kick         chan struct{}
	requestSlots *semaphore.Weighted // one token per outgoing request
	serveSlots   *semaphore.Weighted // one token per incoming request

	mu       sync.Mutex
	voter    *lease.Voter
	seen     *crdt.View // the view that the voter has processed
	manager  *leasing.Manager
	logged   map[string]leasing.Status
	granted  uint64 // requests granted, including this node's own
	denied   uint64
	writeErr error         // of the last write of the votes
	wroteAt  time.Duration // time of the last attempt to write
}

// LeaseStats are the metrics of Leases. Counters start when it is created.
type LeaseStats struct {
	Held            int    // leases that this node holds
	Paused          int    // VMs here that wait for a lease
	Granted, Denied uint64 // as a voter
	RenewalsFailed  uint64 // rounds of requests without a majority
}

// Timing and limits of leases.
const (
	leaseTick        = 250 * time.Millisecond
	maxLeaseRequests = 64 // concurrent outgoing requests
	maxServedVotes   = 64 // concurrent incoming requests
	extendTimeout    = 2 * time.Second

	// The votes are written again rewriteAfter a failed write, and checkDiskAfter a successful one.
	// So a node notices a full disk before it is asked to vote.
	rewriteAfter   = 2 * time.Second
	checkDiskAfter = 20 * time.Second
)

// NewLeases loads the votes of an earlier run. Call Run to start it.
func NewLeases(cfg LeasesConfig) (*Leases, error) {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Now == nil {
		cfg.Now = boottime.Now
	}
	cfg.Times = cmp.Or(cfg.Times, lease.DefaultTimes)
	if cfg.Boot == "" {
		var err error
		if cfg.Boot, err = boottime.ID(); err != nil {
			return nil, fmt.Errorf("leases: %w", err)
		}
	}
	l := &Leases{
		cfg: cfg, log: cfg.Logger, changed: make(chan struct{}, 1), kick: make(chan struct{}, 1),
		requestSlots: semaphore.NewWeighted(maxLeaseRequests), serveSlots: semaphore.NewWeighted(maxServedVotes),
		manager: leasing.NewManager(cfg.Times, cfg.Self), logged: map[string]leasing.Status{},
	}
	l.manager.Run = cfg.Run
	l.manager.Show = func(k stmt.Key) string { return cfg.View().ShowNode(k) }
	memory, err := loadVotes(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("leases: %w", err)
	}
	l.voter = lease.NewVoter(cfg.Times, cfg.Boot, cfg.Now(), memory)
	l.persistVotes() // with a full disk the node still starts, but grants no lease
	return l, nil
}

// persistVotes writes the votes to disk and records the result. The caller holds mu.
func (l *Leases) persistVotes() {
	before := l.writeErr
	l.writeErr, l.wroteAt = saveVotes(l.cfg.Dir, l.voter.Memory()), l.cfg.Now()
	switch {
	case l.writeErr != nil && before == nil:
		l.log.Error("cannot write lease votes to disk; this node grants no leases", "err", l.writeErr)
	case l.writeErr == nil && before != nil:
		l.log.Info("lease votes can be written again")
	}
}

func (l *Leases) rewriteVotesIfDue() {
	l.mu.Lock()
	defer l.mu.Unlock()
	due := l.wroteAt + checkDiskAfter
	if l.writeErr != nil {
		due = l.wroteAt + rewriteAfter
	}
	if l.cfg.Now() >= due {
		l.persistVotes()
	}
}

// VoteWriteError explains why this node cannot write its votes, and so grants no lease. It is empty if
// writing works.
func (l *Leases) VoteWriteError() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.writeErr == nil {
		return ""
	}
	return diskErrorText(l.writeErr)
}

// Want replaces the set of leases to request and renew. A lease that is no longer wanted is renewed
// until its VM has stopped, and then released.
func (l *Leases) Want(leases []leasing.Lease) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.manager.Want(leases)
	wakeup.Send(l.kick)
}

// Status returns the state of the requested leases, by instance.
func (l *Leases) Status() map[string]leasing.Status {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.manager.Status(l.cfg.Now())
}

// Stats returns the current metrics.
func (l *Leases) Stats() LeaseStats {
	vms, now := l.cfg.VMs.List(), l.cfg.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	s := LeaseStats{Granted: l.granted, Denied: l.denied, RenewalsFailed: l.manager.Failed()}
	for _, status := range l.manager.Status(now) { // any order: a sum
		if status.Held {
			s.Held++
		}
	}
	for _, vm := range vms {
		if vm.Leased && vm.ShimPID != 0 && vm.HeldUntil <= now {
			s.Paused++
		}
	}
	return s
}

// Changed receives a value after the result of Status has changed.
func (l *Leases) Changed() <-chan struct{} { return l.changed }

// Run votes and renews leases until ctx ends, and then returns nil. The VMs keep running until
// their leases end.
func (l *Leases) Run(ctx context.Context) error {
	l.cfg.Streams.Handle(ProtoLease, l.serveVote)
	var asks sync.WaitGroup
	defer asks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	tick := time.NewTicker(leaseTick)
	defer tick.Stop()
	for {
		l.updateVoter()
		l.rewriteVotesIfDue()
		l.stepLeases(ctx, &asks)
		select {
		case <-ctx.Done():
			return nil
		case <-l.cfg.YieldedToTwin:
			l.keepPaused(ctx, tick.C)
			return nil
		case <-tick.C:
		case <-l.kick:
		}
	}
}

// keepPaused pauses leased VMs repeatedly until ctx ends, because an extension may still be on its
// way to one.
func (l *Leases) keepPaused(ctx context.Context, tick <-chan time.Time) {
	for {
		for _, s := range l.cfg.VMs.List() {
			if l.cfg.Pause == nil || !s.Leased || s.ShimPID == 0 || s.HeldUntil <= l.cfg.Now() {
				continue
			}
			ctx, cancel := context.WithTimeout(ctx, extendTimeout)
			if err := l.cfg.Pause(ctx, s.ID); err != nil && !errors.Is(err, vmhost.ErrNotRunning) && !errors.Is(err, vmhost.ErrNotFound) {
				l.log.Warn("cannot pause a VM before its lease ends", "vm", s.ID, "err", err)
			}
			cancel()
		}
		if !wakeup.Wait(ctx, tick) {
			return
		}
	}
}

// updateVoter passes the current view to the voter, so that a new voter's waiting period starts
// when it first sees the instance.
func (l *Leases) updateVoter() {
	v := l.cfg.View()
	if !l.cfg.Ready() {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if v == l.seen {
		return
	}
	if leasing.UpdateVoter(v, l.cfg.Self, l.cfg.Now(), l.voter) {
		l.persistVotes()
	}
	l.seen = v
}

// stepLeases sends the requests and extensions that are due.
func (l *Leases) stepLeases(ctx context.Context, asks *sync.WaitGroup) {
	vms := map[string]leasing.VM{}
	for _, s := range l.cfg.VMs.List() {
		vms[s.ID] = leasing.VM{
			IsLeased: s.Leased, HeldUntil: s.HeldUntil, Stopped: s.Phase == vmspec.Stopped,
			Lost: s.Phase == vmspec.Failed && s.ShimPID == 0,
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.cfg.Now()
	out := l.manager.Step(now, vms, randomNonce)
	l.sendRequests(ctx, asks, out.Asks)
	for _, e := range out.Tell {
		l.extendVM(ctx, asks, e)
	}
	if out.Changed {
		l.logStatusChanges(l.manager.Status(now))
		wakeup.Send(l.changed)
	}
}

func randomNonce() uint64 {
	var b [8]byte
	rand.Read(b[:]) // never fails (crypto/rand)
	return binary.BigEndian.Uint64(b[:]) >> 1
}

func (l *Leases) logStatusChanges(now map[string]leasing.Status) {
	for id, s := range now {
		if s != l.logged[id] {
			l.log.Info("lease", "instance", id, "held", s.Held, "reason", s.Reason)
		}
	}
	l.logged = now
}

func (l *Leases) sendRequests(ctx context.Context, asks *sync.WaitGroup, list []lease.Ask) {
	for _, a := range list {
		if !l.requestSlots.TryAcquire(1) {
			continue // counts as unanswered
		}
		asks.Go(func() {
			defer panics.Contain(panics.Stream, nil)
			defer l.requestSlots.Release(1)
			answer, err := l.askVoter(ctx, a)
			if err != nil {
				l.log.Debug("a voter does not answer", "voter", a.To, "instance", a.Instance, "err", err)
				return
			}
			l.mu.Lock()
			defer l.mu.Unlock()
			more, news := l.manager.Answer(l.cfg.Now(), a, answer)
			l.sendRequests(ctx, asks, more)
			if news {
				wakeup.Send(l.kick)
			}
		})
	}
}

// extendVM tells a VM until when it may run, in the background.
func (l *Leases) extendVM(ctx context.Context, asks *sync.WaitGroup, e leasing.Extension) {
	asks.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, extendTimeout)
		defer cancel()
		err := l.cfg.VMs.RunUntil(ctx, e.VM, e.Until)
		if err != nil && !errors.Is(err, vmhost.ErrNotRunning) && !errors.Is(err, vmhost.ErrNotFound) {
			l.log.Warn("cannot extend the lease of a VM", "vm", e.VM, "err", err)
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		l.manager.Told(e)
	})
}
