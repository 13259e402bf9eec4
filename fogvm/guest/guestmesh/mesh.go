package guestmesh

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/guest"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/internal/whole"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/dns"
	"github.com/formthefog/formation/wg/keyfile"
)

// Interface is the guest's WireGuard interface.
type Interface interface {
	wg.Device
	// Address sets the interface's own addresses, and routes to the prefixes of space.
	Address(own []netip.Addr, space wg.Space) error
	Close() error
}

// sourceRouter is an Interface that can send to single peers from another address than its first, or larger packets.
type sourceRouter interface {
	addressWithSources(own []netip.Addr, sources map[netip.Addr]netip.Addr, mtus map[netip.Addr]int, space wg.Space) error
}

// Config configures a [Mesh]. Only Names is optional.
type Config struct {
	Dir  string // on the guest's disk
	Open func(private wg.Key) (Interface, error)
	// Names makes the guest use the DNS server s until ctx ends. at is an address of the interface.
	// If Names is nil, mesh names do not resolve in the guest.
	Names func(ctx context.Context, s *dns.Server, at netip.Addr) error
	Log   *slog.Logger
}

// Mesh implements [guest.Mesh].
type Mesh struct {
	cfg     Config
	started chan struct{} // closed when Start has succeeded
	failed  chan struct{} // closed when Start has failed

	mu        sync.Mutex
	image     bool // the guest runs a container image
	endpoints map[wg.Key]netip.AddrPort
	isLarge   map[wg.Key]bool // see guestwire.Location
	stream    net.Conn        // the current update stream
	learned   [][]byte        // from Learn, until a verifier has them
	logPeers  func()          // nil without LogRefusals

	// Set by Start. mu protects verifier, savedHash, refused, lastRefusal and lastProblem.
	pin         Pin
	public      wg.Key
	space       wg.Space
	dev         Interface
	peers       *wg.Mesh
	names       *nameServer // nil without Config.Names
	problem     func(string)
	verifier    *Verifier
	savedHash   [sha256.Size]byte
	refused     uint64
	lastRefusal error
	lastProblem string // the text last passed to problem

	hint    crdt.Home // the slot's addresses, as the host gave them at the boot
	beside  bool      // guestwire.MeshConfig.Beside
	usesOwn bool      // under mu: the interface has the guest's own addresses beside the slot's

	// Under mu; see LeaveNode.
	move      *time.Timer // nil unless the guest waits for the claim of a new node
	joined    bool        // the new host has named its node
	mustRenew bool        // the sessions are from the previous host
	savingPin sync.Mutex  // lock before mu

	project    project
	isTask     bool
	announced  bool          // under mu: the node's claim has this guest's key
	neighbours []reach.Party // under mu; see chooseNeighbours
}

// New makes a Mesh that has not joined.
func New(cfg Config) *Mesh {
	return &Mesh{cfg: cfg, started: make(chan struct{}), failed: make(chan struct{}), endpoints: map[wg.Key]netip.AddrPort{}}
}

// Start implements [guest.Mesh]. It may be called once.
func (m *Mesh) Start(ctx context.Context, cfg guestwire.Config, problem func(string)) (_ string, err error) {
	defer func() {
		if err != nil {
			close(m.failed)
		}
	}()
	m.project, m.isTask = project{cfg.Project, cfg.Aliases}, cfg.Task != nil
	pin, err := pinOf(cfg)
	if err != nil {
		return "", err
	}
	if err := os.MkdirAll(m.cfg.Dir, 0o700); err != nil {
		return "", fmt.Errorf("mesh: %w", err)
	}
	if err := checkOrSavePin(m.cfg.Dir, pin); err != nil {
		return "", err
	}
	key, err := keyfile.Load(filepath.Join(m.cfg.Dir, keyFile)) // peers know this key, so never replace an unreadable one
	if err != nil {
		return "", fmt.Errorf("mesh: key: %w", err)
	}
	space, err := wg.NewSpace(pin.networkID(), pin.Full().Prefix4)
	if err != nil {
		return "", err
	}
	verifier := NewVerifier(pin)
	verifier.confidential = cfg.Confidential != ""
	m.mu.Lock()
	m.applyLearned(verifier) // first, because the saved statements may fill the verifier
	m.mu.Unlock()
	if err := m.loadStatements(verifier); err != nil {
		return "", err
	}
	dev, err := m.cfg.Open(key)
	if err != nil {
		return "", err
	}
	var names *nameServer
	if m.cfg.Names != nil && !needsDNSPort(cfg) {
		if names, err = newNameServer(pin, space, m.project); err != nil {
			return "", errors.Join(err, dev.Close())
		}
	}
	peers, err := wg.New(wg.Config{Device: dev, Space: space, Behind: guestwire.ServiceRange(space.Prefix4()), Log: m.cfg.Log})
	if err != nil {
		return "", errors.Join(err, dev.Close())
	}
	m.mu.Lock()
	m.pin, m.public, m.space, m.dev, m.peers, m.problem, m.verifier = pin, key.PublicKey(), space, dev, peers, problem, verifier
	m.image, m.hint = cfg.Image != "", crdt.Home{Node: cfg.Mesh.Home, Address: cfg.Mesh.HomeAddress}
	m.beside = cfg.Mesh.Beside
	m.applyLearned(verifier)
	m.names, m.savedHash = names, hashStatements(verifier.Lasting())
	m.configurePeers()
	m.mu.Unlock()
	close(m.started)
	if names != nil {
		go m.serveNames(ctx)
	}
	go func() {
		// Run logs its errors and retries.
		_ = peers.Run(ctx)
		if err := dev.Close(); err != nil {
			m.cfg.Log.Warn("mesh: cannot close the interface", "err", err)
		}
	}()
	return m.public.String(), nil
}

// Locate implements [guest.Mesh].
func (m *Mesh) Locate(where []guestwire.Location) {
	next, isLarge := make(map[wg.Key]netip.AddrPort, len(where)), map[wg.Key]bool{}
	for _, l := range where[:min(len(where), guestwire.MaxLocations)] {
		key, err := wgtypes.ParseKey(l.Key)
		if err == nil && guestwire.MeshVirtual.Contains(l.At.Addr()) && l.At.Port() != 0 {
			next[key], isLarge[key] = l.At, l.Large
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.endpoints, m.isLarge = next, isLarge
	if m.verifier != nil {
		m.configurePeers()
	}
}

// Hear implements [guest.Mesh]. A later stream ends an earlier one.
func (m *Mesh) Hear(ctx context.Context, stream net.Conn) error {
	if !wakeup.Wait(ctx, m.started) {
		return nil
	}
	m.mu.Lock()
	if m.stream != nil {
		m.stream.Close()
	}
	m.stream = stream
	m.verifier.Begin()
	m.mu.Unlock()
	defer func() {
		m.mu.Lock()
		if m.stream == stream {
			m.stream = nil
		}
		m.mu.Unlock()
	}()
	return m.readRounds(ctx, stream)
}

// Limits for statements from the host. Each statement may cost a signature check.
const statementBurst, statementsPerSecond = 4096, 500

// reserveStatements returns how long to wait before using n statements, at most statementBurst.
func reserveStatements(l *rate.Limiter, n int, now time.Time) time.Duration {
	return l.ReserveN(now, n).DelayFrom(now)
}

func (m *Mesh) readRounds(ctx context.Context, stream net.Conn) error {
	limiter, sawFullRound := rate.NewLimiter(statementsPerSecond, statementBurst), false
	for {
		news, err := guestwire.ReadNews(stream)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if !wakeup.Sleep(ctx, reserveStatements(limiter, len(news.Statements)+1, time.Now())) {
			return nil
		}
		if !m.applyUpdate(stream, news) {
			return nil
		}
		if !news.End {
			continue
		}
		if news.Since && !sawFullRound {
			return fmt.Errorf("%w: an incremental round came before the first full round", guestwire.ErrFrame)
		}
		sawFullRound = true
		report, err := m.endRound(news.Since)
		if err != nil {
			m.cfg.Log.Warn("mesh: cannot save the statements", "err", err)
		}
		if err := guestwire.WriteMeshReport(stream, report); err != nil {
			return err
		}
	}
}

// applyUpdate passes one message to the verifier. It returns false if stream has been replaced.
func (m *Mesh) applyUpdate(stream net.Conn, news guestwire.News) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stream != stream {
		return false
	}
	for _, n := range news.Gone {
		m.verifier.Gone(n)
	}
	for _, raw := range news.Statements {
		if err := m.verifier.Tell(raw); err != nil {
			m.refused++
			m.lastRefusal = err
		}
	}
	return true
}

// endRound configures the resulting peers, saves the statements, and returns the report.
func (m *Mesh) endRound(since bool) (guestwire.MeshReport, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.verifier.End(since)
	n := m.configurePeers()
	report := guestwire.MeshReport{Peers: n, Held: m.verifier.Held(), Refused: m.refused}
	report.Sum, report.Again, report.All = m.verifier.Acknowledge()
	if m.lastRefusal != nil {
		report.Problem = m.lastRefusal.Error()
	}
	return report, m.saveStatements()
}

// configurePeers updates addresses, names and peers, and returns the peer count. m.mu is held.
func (m *Mesh) configurePeers() int {
	parties := m.verifier.Parties()
	own, claimed := m.verifier.Own()
	if m.awaitsNewClaim(own, parties) {
		return len(parties)
	}
	plan := m.planAddresses(own, claimed, parties)
	if m.names != nil {
		m.setNames(plan, parties)
		plan.local = append(plan.local, m.names.at)
	}
	var err error
	if dev, ok := m.dev.(sourceRouter); ok {
		err = dev.addressWithSources(plan.local, plan.sources, plan.mtus, m.space)
	} else {
		err = m.dev.Address(plan.local, m.space)
	}
	if claimed && own.MeshKey != "" && own.MeshKey != m.public.String() && !m.beside {
		err = errors.Join(err, errors.New("the node's claim has the wrong mesh key for this guest"))
	}
	m.announced = own.MeshKey == m.public.String() || own.Release.NextKey == m.public.String()
	peers := peersOf(parties, plan.peers, m.endpoints)
	m.chooseNeighbours(parties, peers)
	m.addServices(parties, peers)
	err = errors.Join(err, m.peers.Set(peers))
	if m.mustRenew && len(m.endpoints) > 0 {
		m.mustRenew = false
		m.peers.RenewSessions()
	}
	if m.logPeers != nil {
		m.logPeers()
	}
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != m.lastProblem {
		m.lastProblem = text
		m.problem(text)
	}
	return len(parties)
}

func (m *Mesh) loadStatements(v *Verifier) error {
	f, err := os.Open(filepath.Join(m.cfg.Dir, statementsFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("mesh: %w", err)
	}
	defer f.Close()
	for {
		news, err := guestwire.ReadNews(f)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("mesh: %s: %w", statementsFile, err)
		}
		for _, raw := range news.Statements {
			if err := v.Tell(raw); err != nil {
				m.cfg.Log.Warn("mesh: a saved statement was refused", "err", err)
			}
		}
	}
}

// saveStatements writes the lasting statements if they have changed. The caller must hold m.mu.
func (m *Mesh) saveStatements() error {
	lasting := m.verifier.Lasting()
	sum := hashStatements(lasting)
	if sum == m.savedHash {
		return nil
	}
	var b bytes.Buffer
	for some := range slices.Chunk(lasting, guestwire.MaxNews) {
		if err := guestwire.WriteNews(&b, guestwire.News{Statements: some}); err != nil {
			return err
		}
	}
	if err := whole.Write(filepath.Join(m.cfg.Dir, statementsFile), b.Bytes(), 0o600); err != nil {
		return err
	}
	m.savedHash = sum
	return nil
}

func hashStatements(raws [][]byte) [sha256.Size]byte {
	h := sha256.New()
	for _, raw := range raws {
		h.Write(raw)
	}
	return [sha256.Size]byte(h.Sum(nil))
}

var (
	_ guest.Mesh       = (*Mesh)(nil)
	_ guest.MeshWaiter = (*Mesh)(nil)
)
