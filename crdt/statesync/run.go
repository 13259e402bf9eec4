package statesync

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/panics"
)

// aeProto is the name of the anti-entropy stream protocol.
const aeProto = "ae/1"

const (
	flushInterval      = 100 * time.Millisecond // between group syncs of the statements of peers
	tidyInterval       = 30 * time.Second       // between re-signing this node's claims and raising its floor
	peerCheckInterval  = time.Second            // between checks for new peers
	aloneAfter         = 5 * time.Second        // wait for a first peer
	aloneAfterWithTwin = 15 * time.Second       // the same, if this node may have a twin
	giveUpAfter        = 30 * time.Second       // wait for a peer that answers
	sessionRate        = 0.5                    // sessions per second that one peer may start
	sessionBurst       = 64                     // a peer that is far behind needs many in a row
)

// Run replicates until ctx ends, then flushes and closes the Replica and returns nil. It returns an
// error if the log fails. The node must then stop, because it cannot acknowledge anything.
func (r *Replica) Run(ctx context.Context) (err error) {
	defer func() { err = errors.Join(err, r.Close()) }()
	g, gctx := errgroup.WithContext(ctx)
	if r.cfg.Gossip != nil {
		err := r.cfg.Gossip.Subscribe(gctx, stateTopic, r.receiveGossip)
		if ctx.Err() != nil {
			return nil
		} else if err != nil {
			return fmt.Errorf("subscribe to %s: %w", stateTopic, err)
		}
	}
	if r.cfg.Streams != nil {
		r.cfg.Streams.Handle(aeProto, func(hctx context.Context, from peer.ID, c net.Conn) {
			stop := context.AfterFunc(gctx, func() { _ = c.Close() })
			defer stop()
			r.serveSession(hctx, from, c)
		})
		g.Go(func() error { return r.syncLoop(gctx) })
	}
	g.Go(func() error { return r.maintenanceLoop(gctx) })
	if err := g.Wait(); err != nil && ctx.Err() == nil {
		return err
	}
	return nil
}

func (r *Replica) endLifetimes() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state.SetTime(r.cfg.Now().Unix()) {
		r.notifyWatchers()
	}
}

// maintenanceLoop syncs and compacts the log, prunes tombstones, and publishes this node's
// registers again when needed.
func (r *Replica) maintenanceLoop(ctx context.Context) error {
	tick, tidy := time.NewTicker(flushInterval), time.NewTicker(tidyInterval)
	defer tick.Stop()
	defer tidy.Stop()
	republish, retry := false, time.Time{}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-r.republish:
			republish = true
		case <-tidy.C:
			r.mu.Lock()
			r.saveOmissions()
			r.saveEquivocations()
			r.mu.Unlock()
			r.expireTwin()
			if err := r.pruneTombstones(ctx); err != nil && !crdt.Transient(err) { // flushLog reports a failed log
				r.cfg.Logger.Warn("cannot raise the floor of this node's claims", "err", err)
			}
		case now := <-tick.C:
			r.endLifetimes()
			if republish && now.After(retry) {
				err := r.republishOwn(ctx)
				if republish = err != nil && !crdt.Transient(err); republish { // flushLog reports a failed log
					r.cfg.Logger.Warn("cannot publish this node's record and claims again", "err", err)
					retry = now.Add(retryRewrite)
				}
			}
			if err := r.flushLog(); err != nil {
				return err
			}
		}
	}
}

// syncLoop runs sessions until ctx ends. When a caller needs a newer state, it cancels all sessions
// and starts over: sessions from before a sleep would block new ones with the same peers.
func (r *Replica) syncLoop(ctx context.Context) error {
	began := r.cfg.Boot()
	for ctx.Err() == nil {
		r.scheduleSessions(ctx, began)
	}
	return nil
}

// scheduleSessions starts sessions with member nodes until ctx ends or a caller needs a newer
// state. began is when Run started.
//
//   - A new peer gets a session at once and two more within seconds, while its gossip is being set
//     up.
//   - A random peer gets a session every SyncInterval, with jitter.
//   - When this node asks or answers a twin, all peers count as new, because their gossip may go to
//     the twin.
//
// Each peer has one session at a time, and new peers get only half of the slots. Slow or hostile
// peers therefore cannot keep this node from the others.
func (r *Replica) scheduleSessions(ctx context.Context, began time.Duration) {
	look := time.NewTicker(min(peerCheckInterval, r.cfg.SyncInterval))
	defer look.Stop()
	var sessions errgroup.Group // their errors are only counted
	defer func() { _ = sessions.Wait() }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	start := func(p peer.ID, most int) bool {
		ctx, cancel := context.WithCancel(ctx)
		d := r.outgoing.acquire(p, most, cancel)
		if d == nil {
			cancel()
			return false
		}
		sessions.Go(panics.Contained(panics.Stream, func() error {
			defer r.outgoing.release(d)
			r.syncAndRecord(ctx, p, d)
			return nil
		}))
		return true
	}
	fresh := newcomers{}
	next := time.Now().Add(r.jitteredInterval())
	for {
		if r.takeUrgent() {
			fresh = newcomers{}
		}
		now := time.Now()
		peers := slices.DeleteFunc(slices.Clone(r.cfg.Streams.Peers()), func(p peer.ID) bool { return !r.isPeer(p) })
		for _, p := range fresh.duePeers(peers, now) {
			if start(p, maxNewPeerSessions) {
				fresh.markStarted(p, now)
			}
		}
		if len(peers) > 0 && (now.After(next) || r.awaitsTwinAnswer()) && start(peers[rand.IntN(len(peers))], maxSessions) {
			next = now.Add(r.jitteredInterval())
		}
		if since, waits := r.fresh.earliestWait(); waits && r.shouldGiveUp(len(peers), r.cfg.Boot()-max(began, since)) && r.mayDecide(0, true) {
			r.fresh.advanceTo(since)
		}
		select {
		case <-ctx.Done():
			return
		case <-r.fresh.resync:
			return
		case <-look.C:
		}
	}
}

// newcomers schedules the first sessions with new peers.
type newcomers map[peer.ID]*newcomer

type newcomer struct {
	sessions int
	next     time.Time
}

// newcomerDelays are the pauses between the first sessions with a new peer.
var newcomerDelays = []time.Duration{2 * time.Second, 5 * time.Second}

// duePeers returns the new peers that are due for a session, those with the fewest sessions first.
func (n newcomers) duePeers(peers []peer.ID, now time.Time) []peer.ID {
	maps.DeleteFunc(n, func(p peer.ID, _ *newcomer) bool { return !slices.Contains(peers, p) })
	var out []peer.ID
	for _, p := range peers {
		c := n[p]
		if c == nil {
			c = &newcomer{next: now}
			n[p] = c
		}
		if c.sessions <= len(newcomerDelays) && !now.Before(c.next) {
			out = append(out, p)
		}
	}
	slices.SortStableFunc(out, func(a, b peer.ID) int { return cmp.Compare(n[a].sessions, n[b].sessions) })
	return out
}

func (n newcomers) markStarted(p peer.ID, now time.Time) {
	c := n[p]
	if c.sessions < len(newcomerDelays) {
		c.next = now.Add(newcomerDelays[c.sessions])
	}
	c.sessions++
}

// isPeer reports whether p is still a member node. Its admission was checked when it connected.
func (r *Replica) isPeer(p peer.ID) bool {
	key, err := stmt.KeyOfPeerID(string(p))
	if err != nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state.IsMemberNode(key)
}

func (r *Replica) jitteredInterval() time.Duration {
	return r.cfg.SyncInterval/2 + rand.N(r.cfg.SyncInterval)
}

// syncAndRecord synchronises with a peer and records the outcome.
func (r *Replica) syncAndRecord(ctx context.Context, p peer.ID, d *sessionSlot) {
	began := r.cfg.Boot()
	if err := r.syncWith(ctx, p, d); err != nil {
		r.recordFailure(p, err)
		return
	}
	r.markRecovered()
	if r.mayDecide(began, false) {
		r.fresh.advanceTo(began)
	}
}

// shouldGiveUp reports whether to continue without a successful session, after waiting for wait.
func (r *Replica) shouldGiveUp(peers int, wait time.Duration) bool {
	// A node that has had a session is not alone: it may only have lost its connections.
	least := aloneAfter
	if r.mayHaveTwin() {
		least = aloneAfterWithTwin
	}
	alone := peers == 0 && wait > least && r.stats.sessions.Load() == 0
	return !r.mustSync.Load() && (alone || wait > giveUpAfter)
}

// syncWith repeats rounds with a peer until one finds nothing more or brings nothing new.
func (r *Replica) syncWith(ctx context.Context, p peer.ID, d *sessionSlot) error {
	for {
		again, err := r.runRound(ctx, p, d)
		if err != nil || !again {
			return err
		}
	}
}

// runRound runs the protocol once. again reports that it brought new statements and that more
// remain.
func (r *Replica) runRound(ctx context.Context, p peer.ID, d *sessionSlot) (again bool, err error) {
	octx, ocancel := context.WithTimeout(ctx, frameTimeout)
	defer ocancel()
	c, err := r.cfg.Streams.Open(octx, p, aeProto)
	if err != nil {
		return false, err
	}
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	s := r.newSession(ctx, c, d)
	again, err = s.Initiate()
	d.moved += s.BytesMoved
	r.recordRound(p, s, err)
	return again && s.News > 0, errors.Join(err, c.Close())
}

// serveSession answers a peer's session, if the peer is still a member.
func (r *Replica) serveSession(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	if !r.isPeer(from) {
		r.countRefusal(from, RefusedSender, crdt.ErrNotMember)
		return
	}
	if !r.limits.sessions.allow(from, 1, r.cfg.Now()) {
		r.countRefusal(from, RefusedRate, fmt.Errorf("%w: sessions", errRate))
		return
	}
	d := r.incoming.acquire(from, maxSessions, func() { _ = c.Close() })
	if d == nil {
		return // busy: the peer tries another node
	}
	defer r.incoming.release(d)
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	s := r.newSession(ctx, c, d)
	err := s.Respond()
	r.recordRound(from, s, err)
	if err != nil {
		r.recordFailure(from, err)
	}
}

// recordFailure counts a failed session, and reports the peer if it broke the protocol.
func (r *Replica) recordFailure(p peer.ID, err error) {
	r.stats.failedSessions.Add(1)
	if errors.Is(err, crdt.ErrProtocol) {
		r.countRefusal(p, RefusedProtocol, err)
		return
	}
	r.cfg.Logger.Debug("anti-entropy", "peer", p, "err", err)
}

func (r *Replica) recordRound(p peer.ID, s *crdt.Session, err error) {
	r.stats.sent.Add(uint64(s.Sent))
	r.stats.received.Add(uint64(s.Received))
	if err == nil {
		r.stats.sessions.Add(1)
		r.history.recordSession(p, s.Sent+s.Received > 0, r.cfg.Boot())
	}
}

func (r *Replica) newSession(ctx context.Context, c net.Conn, d *sessionSlot) *crdt.Session {
	r.mu.Lock()
	if key, err := stmt.KeyOfPeerID(string(d.peer)); err == nil {
		r.rememberNode(key)
	}
	s := r.state.NewSession(c)
	r.mu.Unlock()
	s.BeforeFrame = func(moved int) { _ = c.SetDeadline(d.frameDeadline(moved, time.Now())) } // the next read or write reports a failure
	sent := crdt.SentRegisters{}
	s.Apply = func(raws [][]byte) error {
		// Pass no time: the node that first accepted an admission checked the invite's expiry.
		news, err := r.mergeFromPeer(d.peer, raws, time.Time{})
		s.News += len(news)
		r.outgoing.addCredit(d, len(news))
		r.gossipStatements(ctx, slices.DeleteFunc(news, func(st *stmt.Statement) bool {
			return !crdt.IsUrgent(st) || !r.limits.forwards.allow(st.Author, 1, r.cfg.Now())
		}))
		if err != nil && !crdt.IsBenign(err) {
			return fmt.Errorf("%w: %w", crdt.ErrProtocol, err)
		}
		return sent.CheckUnique(raws, r.cfg.Network)
	}
	return s
}
