package wg

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/internal/wakeup"
)

// Device is a real or fake WireGuard device. It must be safe for concurrent use.
type Device interface {
	// Configure applies the changes in order. It may fail half-way.
	Configure(changes []wgtypes.PeerConfig) error
	// Peers lists the device's peers, in any order.
	Peers() ([]Status, error)
}

// Config configures a [Mesh]. Device and Space are required.
type Config struct {
	Device Device
	Space  Space
	// Behind contains further addresses that a peer may have: those of networks behind it.
	Behind netip.Prefix
	Now    func() time.Time // the wall clock that the device uses; nil: time.Now
	Log    *slog.Logger     // nil: slog.Default()
}

// Mesh keeps a device's peers in sync with a wanted list. It is safe for concurrent use.
type Mesh struct {
	cfg  Config
	wake chan struct{} // capacity 1

	mu       sync.Mutex
	want     []Peer    // validated, with unique keys
	moved    bool      // see RenewSessions
	wokeAt   time.Time // see ExpireSessions
	problems []error

	// Only Run uses these fields.
	have      map[Key]programmedPeer // nil: unknown
	auditedAt time.Time
	renewals  renewals
	logged    map[string]bool // problems that are already logged
}

// Run retries after a failure, and audits the device for changes by other programs. It sends
// changes in batches, because each call locks the device.
const (
	retryInterval = 5 * time.Second
	auditInterval = 5 * time.Minute
	maxBatchSize  = 200
)

// New returns a Mesh that does nothing until [Mesh.Run] is called.
func New(cfg Config) (*Mesh, error) {
	if cfg.Device == nil || cfg.Space == (Space{}) {
		return nil, errors.New("wg: a mesh needs a device and an address space")
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	return &Mesh{cfg: cfg, wake: make(chan struct{}, 1)}, nil
}

// Set replaces the list of wanted peers, and does not block. If two peers list one address, the
// earlier one gets it, unless the later one has it and is alive. Invalid peers are skipped and
// reported in the error; the others take effect.
func (m *Mesh) Set(peers []Peer) error {
	var problems []error
	want, seen := make([]Peer, 0, len(peers)), make(map[Key]bool, len(peers))
	for _, p := range peers {
		err := p.validate(m.cfg.Space, m.cfg.Behind)
		if err == nil && seen[p.Key] {
			err = fmt.Errorf("peer %s is given twice", p.Key)
		}
		if err != nil {
			problems = append(problems, err)
			continue
		}
		seen[p.Key] = true
		p.Addresses = slices.Clone(p.Addresses)
		want = append(want, p)
	}
	m.mu.Lock()
	m.want = want
	m.mu.Unlock()
	wakeup.Send(m.wake)
	if err := errors.Join(problems...); err != nil {
		return fmt.Errorf("wg: %w", err)
	}
	return nil
}

// RenewSessions replaces the sessions with all peers that have a fixed endpoint. A device calls it
// when it has moved to another host.
func (m *Mesh) RenewSessions() {
	m.mu.Lock()
	m.moved = true
	m.mu.Unlock()
	wakeup.Send(m.wake)
}

// ExpireSessions makes the present sessions end by the wall clock. A device calls it when it has slept: WireGuard's own
// clock has stood still, so it would go on using sessions that its peers have dropped. It starts no handshake.
func (m *Mesh) ExpireSessions() {
	m.mu.Lock()
	m.wokeAt = m.cfg.Now()
	m.mu.Unlock()
	wakeup.Send(m.wake)
}

// Problems returns the errors of the last sync: address conflicts, or the device's own error.
func (m *Mesh) Problems() []error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.problems)
}

// Run programs the device until ctx ends, and always returns nil. It adopts the peers that the
// device already has and keeps the wanted ones. It leaves the peers in place when it returns. After
// an error of the device it logs the error, reports it in [Mesh.Problems] and retries.
func (m *Mesh) Run(ctx context.Context) error {
	for {
		wait, err := m.syncDevice()
		if err != nil {
			m.have, wait = nil, retryInterval // the sync may have failed half-way
			m.reportProblems([]error{fmt.Errorf("cannot program the device: %w", err)})
		}
		if !wakeup.WaitEither(ctx, m.wake, time.After(wait)) {
			return nil
		}
	}
}

// syncDevice programs the wanted peers, and returns the delay until the next sync.
func (m *Mesh) syncDevice() (time.Duration, error) {
	m.mu.Lock()
	want, moved, wokeAt := m.want, m.moved, m.wokeAt
	m.moved = false
	m.mu.Unlock()
	now := m.cfg.Now()
	seen, err := m.readStatus(want, now, moved || len(m.renewals.pending) > 0 || now.Sub(wokeAt) < 2*sessionLifetime)
	if err != nil {
		return 0, err
	}
	expired, nextExpiry := dropExpired(want, m.have, seen, wokeAt, now)
	s := planRenewals(want, m.renewals.choose(want, m.have, seen, now, moved), m.have, seen, now)
	s.changes = append(expired, s.changes...)
	if nextExpiry > 0 {
		s.scheduleRecheck(nextExpiry)
	}
	m.renewals.noteRemovals(m.have, s.next, now)
	if len(m.renewals.pending) > 0 { // at random, or two handshakes that have crossed would cross again
		s.scheduleRecheck(handshakeCheckInterval + rand.N(handshakeCheckInterval/4))
	}
	for part := range slices.Chunk(s.changes, maxBatchSize) {
		if err := m.cfg.Device.Configure(part); err != nil {
			return 0, err
		}
	}
	m.have = s.next
	m.reportProblems(s.problems)
	if s.recheckAfter > 0 {
		return s.recheckAfter, nil
	}
	return auditInterval, nil
}

// readStatus reads the device's peers if they are needed, an audit is due or the plan depends on them.
func (m *Mesh) readStatus(want []Peer, now time.Time, needed bool) (map[Key]Status, error) {
	due := m.have == nil || now.Sub(m.auditedAt) >= auditInterval
	if !due && !needed && !needsStatus(want, m.have) {
		return nil, nil
	}
	peers, err := m.cfg.Device.Peers()
	if err != nil {
		return nil, err
	}
	seen := make(map[Key]Status, len(peers))
	for _, p := range peers {
		seen[p.Key] = p
	}
	if due {
		m.have, m.auditedAt = adoptPeers(m.have, peers), now
	}
	return seen, nil
}

// adoptPeers converts the device's peers to programmed ones. The device does not report the
// configured endpoint or when a peer was added, so those come from have.
func adoptPeers(have map[Key]programmedPeer, peers []Status) map[Key]programmedPeer {
	found := make(map[Key]programmedPeer, len(peers))
	for _, p := range peers {
		now := programmedPeer{addresses: p.Addresses, endpoint: p.Endpoint, keepalive: p.Keepalive}
		if old, ok := have[p.Key]; ok {
			now.endpoint, now.addedAt = old.endpoint, old.addedAt
		}
		found[p.Key] = now
	}
	return found
}

// needsStatus reports whether the plan depends on which peers are alive: an address changes its
// holder, two peers want one address, or a wanted endpoint has changed.
func needsStatus(want []Peer, have map[Key]programmedPeer) bool {
	holder := map[netip.Addr]Key{}
	for key, p := range have {
		for _, a := range p.addresses {
			holder[a] = key
		}
	}
	claimed := map[netip.Addr]bool{}
	for _, p := range want {
		old, known := have[p.Key]
		if known && p.Endpoint != old.endpoint {
			return true
		}
		for _, a := range p.Addresses {
			if h, held := holder[a]; held && h != p.Key || claimed[a] {
				return true
			}
			claimed[a] = true
		}
	}
	return false
}

// reportProblems stores the problems and logs the new ones.
func (m *Mesh) reportProblems(problems []error) {
	logged := make(map[string]bool, len(problems))
	for _, p := range problems {
		text := p.Error()
		if !m.logged[text] {
			m.cfg.Log.Warn("mesh: " + text)
		}
		logged[text] = true
	}
	m.logged = logged
	m.mu.Lock()
	m.problems = problems
	m.mu.Unlock()
}
