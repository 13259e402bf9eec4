package crdt

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"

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
	// RootKey is the private root key, or nil. Only the methods that admit and remove members use
	// it.
	RootKey ed25519.PrivateKey
	// Engine merges specs: NewModel or automerge.New. The Replica owns it.
	Engine SpecEngine
	// Gossip and Streams connect the replica to its peers. They are nil for a standalone replica,
	// or if SetTransport sets them before Run.
	Gossip  Gossip
	Streams Streams
	// Now is the wall clock (default time.Now). It decides when invites expire, and drives rate
	// limits and displayed times. Merging does not depend on it.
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

// Replica is one node's copy of the shared state. It stores a [state.State] on disk, spreads it by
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
	mu            sync.Mutex // guards state, own and the order of log appends
	state         *State
	own           Publisher
	ageing        ageing
	omissions     omissions
	equivocations equivocations
	log           *stateLog
	backlog       backlog
	changed       chan struct{} // closed and replaced at every change
	liveSize      int64         // log bytes without superseded statements, at the last count; 0: not counted yet
	compacted     time.Time     // zero if not compacted since Open
	closed        bool

	recovery Recovery    // how Open found the log
	mustSync atomic.Bool // state was lost, and no session has restored it yet

	fresh     freshness
	republish chan struct{} // wakes the loop that publishes this node's registers again
	gaveWay   chan struct{} // see GaveWay
	twinSeen  time.Duration // when a twin last gave a sign, by cfg.Boot
	limits    peerLimits
	history   syncHistory
	outgoing  sessionSlots // sessions that this node started
	incoming  sessionSlots // sessions that peers started
	stats     counters
}

type counters struct {
	applied, sessions, failedSessions, sent, received atomic.Uint64
	refusals                                          refusalCounts
}

// Stats has counts since Open, and current sizes.
type Stats struct {
	Applied        uint64 // statements merged
	Refused        uint64 // statements, messages and sessions of peers
	RefusedBy      map[Reason]uint64
	Sessions       uint64 // successful anti-entropy sessions, in both directions
	FailedSessions uint64
	Sent, Received uint64               // statements moved by anti-entropy
	Equivocations  map[stmt.Kind]uint64 // by kind of statement
	Held, Pending  int
	LogBytes       int64
}

// Open loads the state in cfg.Dir. It cuts a damaged log at the first bad frame, with a warning;
// peers then restore the rest. It fails on file system errors, on a directory in use, and on a log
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
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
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
		state:   NewState(cfg.Network, cfg.Root, cfg.Engine),
		changed: make(chan struct{}), republish: make(chan struct{}, 1), gaveWay: make(chan struct{}),
		fresh:  freshness{resync: make(chan struct{}, 1)},
		limits: newPeerLimits(),
	}
	r.own.run.Run = cfg.Run
	r.twinSeen = cfg.Boot() // a twin that the log records counts as seen now
	if err := r.loadFromDisk(); err != nil {
		return nil, fmt.Errorf("open replica: %w", err)
	}
	return r, nil
}

func (r *Replica) loadFromDisk() (err error) {
	if err := r.own.load(r.fsys); err != nil {
		return err
	}
	if err := r.loadOmissions(); err != nil {
		return err
	}
	if err := r.loadEquivocations(); err != nil {
		return err
	}
	r.state.queueOmissions, r.state.queueConflicts = true, true
	marker, err := readSmall(r.fsys, resyncName, 64)
	if err != nil {
		return fmt.Errorf("read %s: %w", resyncName, err)
	}
	r.mustSync.Store(len(marker) > 0)
	bad := 0
	read := newVerifier(r.cfg.Network, func(st *stmt.Statement, read *Decoded, err error) {
		if err == nil {
			_, err = r.state.applyDecoded(st, read, time.Time{})
		}
		if err != nil && !isBenign(err) {
			bad++
		}
	})
	r.log, err = openLog(r.fsys, read.add, func(how Recovery, cause error) error {
		read.deliverAll()
		return r.handleLostState(how, cause)
	})
	read.deliverAll()
	if err != nil {
		return err
	}
	if err := r.loadAgeing(); err != nil {
		return err
	}
	r.state.collect = true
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
	return nil
}

// resyncName is a marker file. It is non-empty from a loss of state until a session has succeeded.
const resyncName = "resync"

// handleLostState is called for a damaged or missing log, before the log is changed.
func (r *Replica) handleLostState(how Recovery, cause error) error {
	r.recovery = how
	if how == LogCut {
		r.cfg.Logger.Warn("the state log was damaged and has been cut; peers will restore the missing statements", "kept", cutName, "err", cause)
	}
	// A first start has lost nothing. And if the intact part of the log, which has the members
	// first, shows no other node, there is no peer to wait for. Any power loss can tear the tail,
	// and that must not stop a network of one node.
	if how == LogAbsent && !r.cfg.Returning && r.own.stored == 0 || how == LogCut && !r.state.knowsOtherNodes(r.key) {
		return nil
	}
	r.mustSync.Store(true)
	return writeAtomic(r.fsys, resyncName, func(w io.Writer) error {
		_, err := io.WriteString(w, "state was lost\n")
		return err
	})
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

// Lost reports whether state was lost, at this start or earlier, and no session has restored it
// yet.
func (r *Replica) Lost() bool { return r.mustSync.Load() }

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
	err := r.log.close()
	if r.lock != nil {
		err = errors.Join(err, r.lock.Close())
	}
	return err
}

// View returns the current state.
func (r *Replica) View() *View {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.View()
}

// Watch sends the current View, and the latest View after each change. A slow reader skips Views,
// but never gets an older one. The channel is closed when ctx ends.
func (r *Replica) Watch(ctx context.Context) <-chan *View {
	out := make(chan *View, 1)
	go func() {
		defer close(out)
		for {
			r.mu.Lock()
			v, changed := r.state.View(), r.changed
			r.mu.Unlock()
			select { // drop an unread View
			case <-out:
			default:
			}
			out <- v // cannot block: this goroutine is the only sender
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out
}

// Synced returns a channel that is closed when the state is at least as recent as since, a time of
// cfg.Boot. Pass 0 after a start, and the time of waking after a sleep. If the state is older, Run
// starts sessions with all peers at once. The channel is closed when:
//
//   - a session that began at or after since has succeeded, or
//   - no peer has answered for 30 seconds after since, or
//   - Run has never had a session and has found no peer for 5 seconds.
//
// If state was lost, only a session closes the channel.
func (r *Replica) Synced(since time.Duration) <-chan struct{} { return r.fresh.waitFor(since) }

// Stats returns counts for metrics.
func (r *Replica) Stats() Stats {
	r.mu.Lock()
	held, pending := r.state.ids.len(), r.state.Pending()
	doubled := maps.Clone(r.equivocations.counts)
	r.mu.Unlock()
	by, refused := r.stats.refusals.loadCounts()
	return Stats{
		Applied: r.stats.applied.Load(), Refused: refused, RefusedBy: by,
		Sessions: r.stats.sessions.Load(), FailedSessions: r.stats.failedSessions.Load(),
		Sent: r.stats.sent.Load(), Received: r.stats.received.Load(),
		Equivocations: doubled, Held: held, Pending: pending, LogBytes: r.log.sizeBytes(),
	}
}

// OwnerStatements is [state.State.OwnerStatements].
func (r *Replica) OwnerStatements(owner stmt.Key) [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.OwnerStatements(owner)
}

// mergeFromPeer applies a peer's statements and appends the new ones to the log, for a later group
// sync. news are the accepted statements, including pending ones that they released. err is the
// first error that is not transient. An error does not stop the other statements; each refusal is
// reported with the peer's ID.
func (r *Replica) mergeFromPeer(from peer.ID, raws [][]byte, now time.Time) (news []*stmt.Statement, err error) {
	var refused [numReasons]error
	note := func(e error) {
		if e == nil {
			return
		}
		reason := reasonOf(e)
		r.stats.refusals[reason].Add(1)
		if refused[reason] == nil {
			refused[reason] = e
		}
		if err == nil && !transient(e) {
			err = e
		}
	}
	sts := make([]*stmt.Statement, 0, len(raws))
	for _, raw := range raws {
		// Copy, or the state would keep the whole message alive.
		st, perr := stmt.Peek(slices.Clone(raw), r.cfg.Network)
		if note(perr); perr == nil {
			sts = append(sts, st)
		}
	}
	r.mu.Lock()
	sts = slices.DeleteFunc(sts, func(st *stmt.Statement) bool {
		news, serr := r.state.isNew(st)
		if note(serr); !news {
			r.observeOwn(st, serr)
		}
		return !news
	})
	r.mu.Unlock()
	// Signatures are most of the work, so check them without the lock.
	sts = slices.DeleteFunc(sts, func(st *stmt.Statement) bool {
		serr := st.CheckSignature()
		note(serr)
		return serr != nil
	})
	r.mu.Lock()
	for _, st := range sts {
		note(r.applyVerified(st, now))
	}
	news = r.logAccepted()
	r.mu.Unlock()
	for reason, rerr := range refused {
		if rerr != nil {
			r.reportRefusal(from, Reason(reason), rerr)
		}
	}
	return news, err
}

// applyAndRelease applies one statement whose signature was checked. The caller holds mu.
func (r *Replica) applyVerified(st *stmt.Statement, now time.Time) error {
	_, err := r.state.applyTrusted(st, now)
	r.observeOwn(st, err)
	return err
}

func transient(err error) bool {
	for _, e := range []error{ErrGaveWay, ErrStale, ErrNotMember, ErrPending, ErrQuota, ErrFrozen} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}
