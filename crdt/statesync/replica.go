package statesync

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

// ReplicaConfig configures [Open]. Dir or Disk, Key, Network and Engine are required.
type ReplicaConfig struct {
	// Dir is the log's directory, created if missing. Only one process at a time can use it.
	Dir string
	// Disk, if not nil, replaces Dir.
	Disk *Disk
	// Key is this node's key, the author of its registers.
	Key     ed25519.PrivateKey
	Network stmt.NetworkID
	// Run identifies one boot of this host, and must differ between hosts that may have Key. It
	// lets two hosts with one key detect each other, so that one gives way. Zero disables the
	// detection.
	Run uint64
	// Root is the network's root key, zero for an open network.
	Root stmt.Key
	// CopiesRemovedWith gives a Replica without claims the copies that a revocation must list. It may be nil.
	CopiesRemovedWith func(key stmt.Key) []stmt.NodeCopies
	// RootKey is the private root key, or nil. Only the methods that admit and remove members use
	// it.
	RootKey ed25519.PrivateKey
	// Engine merges specs: NewModel or automerge.New. The Replica owns it.
	Engine crdt.SpecEngine
	// Gossip and Streams connect the replica to its peers. They are nil for a standalone replica,
	// or if SetTransport sets them before Run.
	Gossip  Gossip
	Streams Streams
	// Now is the wall clock (default time.Now). It decides when invites expire, and drives rate
	// limits and displayed times. Merging does not depend on it. If it goes back, rate limits stay
	// exhausted until it has caught up.
	Now func() time.Time
	// Boot returns the time since boot, including suspension; [Replica.Synced] uses it. The default
	// is the time since Open, without suspension.
	Boot func() time.Duration
	// SyncInterval is the mean time between anti-entropy sessions (default 20 s,
	// jittered by half to either side).
	SyncInterval time.Duration
	// Returning means that the node has run in this network before, so a missing log is a lost log.
	// Leave it false at the first start; the node then does not wait for a peer.
	Returning bool
	// Offence, if not nil, is called for each input that no honest peer sends. It must not call the
	// Replica.
	Offence func(p peer.ID, reason Reason)
	// Logger defaults to discarding.
	Logger *slog.Logger
}

// Replica is one node's copy of the shared state. It stores a [crdt.State] on disk, spreads it by
// gossip, repairs it by anti-entropy, and writes this node's registers. It is safe for concurrent
// use.
//
// A Replica serves reads and accepts statements from Open until Close. Run connects it to its
// peers, and closes it on return.
type Replica struct {
	cfg  ReplicaConfig
	self peer.ID
	key  stmt.Key
	fsys fileSystem
	lock io.Closer

	ownMu         sync.Mutex // serialises writes of this node's registers; taken before mu
	mu            sync.Mutex // protects state, own and the order of log appends
	state         crdt.Local
	own           crdt.Publisher
	unpublishable string // the last logged error about claims that cannot be published
	omissions     omissions
	equivocations equivocations
	log           *stateLog
	backlog       backlog
	changed       chan struct{} // closed and replaced at every change
	liveSize      int64         // log bytes without superseded statements, at the last count; 0: not counted yet
	compacted     time.Time     // zero if not compacted since Open
	closed        bool

	// deadFor records how long each node has been dead. Only this node's own running time counts.
	deadFor map[stmt.Key]time.Duration

	recovery Recovery    // how Open found the log
	mustSync atomic.Bool // state was lost, and no session has restored it yet
	hasGaps  bool        // state was lost, and no other node can restore it

	fresh         freshness
	republish     chan struct{} // wakes the loop that publishes this node's registers again
	yieldedToTwin chan struct{} // see YieldedToTwin
	twinSeen      time.Duration // when a twin last gave a sign, by cfg.Boot
	limits        peerLimits
	history       syncHistory
	outgoing      sessionSlots // sessions that this node started
	incoming      sessionSlots // sessions that peers started
	stats         counters
}

// Open loads the state in cfg.Dir. It drops the frames of the log that it cannot repair, with a warning;
// peers then restore them. It fails on file system errors, on a directory in use, and on a log
// of another version, which it leaves untouched.
func Open(cfg ReplicaConfig) (*Replica, error) {
	if cfg.Disk != nil {
		return openOn(cfg, cfg.Disk, cfg.Disk.lockDisk)
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("open replica: %w", err)
	}
	return openOn(cfg, osDir(cfg.Dir), func() (io.Closer, error) { return lockDir(cfg.Dir) })
}

func openOn(cfg ReplicaConfig, fsys fileSystem, take func() (io.Closer, error)) (*Replica, error) {
	lock, err := take()
	if err != nil {
		return nil, fmt.Errorf("open replica: %w", err)
	}
	r, err := openReplica(cfg, fsys)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	r.lock = lock
	return r, nil
}

func openReplica(cfg ReplicaConfig, fsys fileSystem) (*Replica, error) {
	if len(cfg.Key) != ed25519.PrivateKeySize || cfg.Engine == nil {
		return nil, errors.New("open replica: Key and Engine are required")
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Boot == nil {
		opened := time.Now()
		cfg.Boot = func() time.Duration { return time.Since(opened) }
	}
	if cfg.SyncInterval <= 0 {
		cfg.SyncInterval = 20 * time.Second
	}
	key := stmt.KeyOf(cfg.Key)
	r := &Replica{
		cfg: cfg, key: key, self: peer.ID(key.PeerID()), fsys: fsys,
		state:   crdt.NewLocal(cfg.Network, cfg.Root, cfg.Engine),
		changed: make(chan struct{}), republish: make(chan struct{}, 1), yieldedToTwin: make(chan struct{}),
		fresh:  freshness{resync: make(chan struct{}, 1)},
		limits: newPeerLimits(),
	}
	r.state.SetTime(cfg.Now().Unix())
	r.twinSeen = cfg.Boot() // a twin that the log records counts as seen now
	if err := r.loadFromDisk(); err != nil {
		return nil, fmt.Errorf("open replica: %w", err)
	}
	return r, nil
}

func (r *Replica) loadFromDisk() (err error) {
	epoch, err := loadEpoch(r.fsys)
	if err != nil {
		return err
	}
	r.own = crdt.NewPublisher(r.cfg.Run, epoch)
	if err := r.loadOmissions(); err != nil {
		return err
	}
	if err := r.loadEquivocations(); err != nil {
		return err
	}
	marker, err := readSmall(r.fsys, resyncName, 64)
	if err != nil {
		return fmt.Errorf("read %s: %w", resyncName, err)
	}
	r.mustSync.Store(len(marker) > 0)
	if marker, err = readSmall(r.fsys, lossName, 64); err != nil {
		return fmt.Errorf("read %s: %w", lossName, err)
	}
	r.hasGaps = len(marker) > 0
	bad := 0
	read := &verifier{net: r.cfg.Network, each: func(st *stmt.Statement, read *crdt.Decoded, err error) {
		if err == nil {
			err = r.state.ApplyTrusted(st, read, time.Time{})
		}
		if err != nil && !crdt.IsBenign(err) {
			bad++
		}
	}}
	r.log, err = openLog(r.fsys, read.add, func(d logDamage) error {
		read.deliverAll()
		return r.handleDamage(d)
	})
	read.deliverAll()
	if err != nil {
		return err
	}
	if err := r.loadAgeing(); err != nil {
		return err
	}
	r.state.CollectAccepted()
	r.collectOmissions()
	r.collectEquivocations()
	clear(r.equivocations.counts) // they were counted in earlier runs
	if bad > 0 {
		r.cfg.Logger.Warn("the state log contains statements that are not valid in this network", "count", bad)
	}
	if r.mustSync.Load() {
		r.cfg.Logger.Warn("state was lost: this node makes no decisions until it has synchronised with a peer; "+
			"if it is the last node of its network, remove the file and restart", "file", filepath.Join(r.cfg.Dir, resyncName))
	}
	if r.hasGaps {
		r.cfg.Logger.Warn("the state log has lost statements, and no other node has them; check your apps, then remove the file and restart",
			"file", filepath.Join(r.cfg.Dir, lossName))
	}
	return nil
}

// resyncName is a marker file. It is non-empty from a loss of state until a session has succeeded.
const resyncName = "resync"

// lossName is a marker file. It is non-empty from a loss of state that no peer can repair, until the operator removes it.
const lossName = "loss"

// handleDamage is called for a damaged or missing log, before the log is changed.
func (r *Replica) handleDamage(d logDamage) error {
	r.recovery = d.how
	if d.cause != nil {
		r.cfg.Logger.Warn("the state log was damaged; every statement that can be read is kept",
			"file", filepath.Join(r.cfg.Dir, logName), "result", d.how, "err", d.cause)
	}
	isFirstStart := d.how == LogAbsent && d.cause == nil && !r.cfg.Returning && r.own.StoredEpoch == 0
	switch {
	case d.how == LogRepaired, isFirstStart:
		return nil
	case d.how == LogAbsent, d.hadPeers, r.state.KnowsOtherNodes(r.key):
		r.mustSync.Store(true)
		return replaceFile(r.fsys, resyncName, []byte("state was lost\n"))
	case d.isTorn: // any power loss can tear the tail, and that must not trouble a network of one node
		return nil
	}
	r.hasGaps = true
	return replaceFile(r.fsys, lossName, []byte("state was lost\n"))
}

// markRecovered records that a session has restored the lost state.
func (r *Replica) markRecovered() {
	if !r.mustSync.CompareAndSwap(true, false) {
		return
	}
	if err := writeAtomic(r.fsys, resyncName, func(io.Writer) error { return nil }); err != nil {
		r.cfg.Logger.Warn("cannot record that the state is restored; the next start will wait for a peer again", "err", err)
	}
}

// Recovered returns the condition in which Open found the log. The first session with a peer
// restores lost statements; [Replica.Synced] waits for it.
func (r *Replica) Recovered() Recovery { return r.recovery }

// HasLostState reports whether state was lost, at this start or earlier, and no session has restored it
// yet.
func (r *Replica) HasLostState() bool { return r.mustSync.Load() }

// HasGaps reports whether the log has lost statements that no other node can have, at this start or earlier. The node
// makes decisions from the rest.
func (r *Replica) HasGaps() bool { return r.hasGaps }

// SetTransport sets the Gossip and Streams of the configuration. Call it before Run.
func (r *Replica) SetTransport(g Gossip, s Streams) { r.cfg.Gossip, r.cfg.Streams = g, s }

// Close flushes and closes a Replica that is not running. Further calls do nothing.
func (r *Replica) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return nil
	}
	r.closed = true
	r.saveOmissions()
	r.saveEquivocations()
	err := r.log.syncAll()
	r.saveExtent()
	err = errors.Join(err, r.log.close())
	if r.lock != nil {
		err = errors.Join(err, r.lock.Close())
	}
	return err
}
