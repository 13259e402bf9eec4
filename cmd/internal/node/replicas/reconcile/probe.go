package reconcile

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/semaphore"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/live"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/boottime"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// The protocols of probes, without the network's prefix.
const (
	ProtoProbe    = "probe/1"     // 8 bytes, echoed; repeated on one stream
	ProtoProbeVia = "probe-via/1" // request: a 32-byte key; answer: one byte, 1 if that node answered
)

// Timing and limits of probes. live.Config has the rest.
const (
	probeTick       = 250 * time.Millisecond
	peersEvery      = 4               // ticks between two updates of the peer list
	probeTimeout    = 2 * time.Second // for a direct probe
	viaTimeout      = probeTimeout + time.Second
	maxProbes       = 128 // concurrent probes that this node starts
	maxServedProbes = 32  // concurrent indirect probes for other nodes
	// idleProbe is how long a probe stream may be idle. Dead peers are probed every ten seconds,
	// and others more often.
	idleProbe = time.Minute
)

// Streams opens and accepts streams to peers. *p2p.Node implements it.
type Streams interface {
	Open(ctx context.Context, p peer.ID, proto string) (net.Conn, error)
	Handle(proto string, h func(ctx context.Context, from peer.ID, c net.Conn))
}

// ProberConfig configures a Prober. Self, Streams and View are required.
type ProberConfig struct {
	Self    stmt.Key
	Streams Streams
	View    func() *crdt.View
	// Key is the private key of Self, and signs the hints that Gossip carries. Without Gossip the
	// node neither sends nor receives hints, and relies on its own probes.
	Key    ed25519.PrivateKey
	Gossip Gossip
	// IsSilent, if not nil, reports whether this node should look dead to the others. It must not block.
	IsSilent func() bool
	Now      func() time.Duration // since boot; nil: boottime.Now
	Times    live.Config          // zero: its defaults
	Logger   *slog.Logger
}

// Prober drives a live.Detector with real probes, to find out which nodes answer. Its verdicts stay
// on this node. It shares only suspicions, as hints that other nodes may check. Its methods are
// safe for concurrent use.
type Prober struct {
	cfg        ProberConfig
	changed    chan struct{}
	events     chan live.Event
	probeSlots *semaphore.Weighted // one token per probe in progress
	serveSlots *semaphore.Weighted // one token per indirect probe for others
	hints      *hints              // nil without Gossip
	ticks      int                 // so far; owned by Run
	verdicts   atomic.Uint64

	mu         sync.Mutex
	interest   []stmt.Key
	detector   *live.Detector
	steppedAt  time.Duration // time of the detector's last step
	probed     map[stmt.Key]bool
	dead       map[stmt.Key]time.Duration
	returnedAt map[stmt.Key]time.Duration // when dead nodes answered again
	streams    map[stmt.Key]net.Conn      // idle streams; a probe removes the one that it uses
	links      probeHistory
	closed     bool
}

// NewProber returns a Prober. Call Run to start it.
func NewProber(cfg ProberConfig) *Prober {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.Now == nil {
		cfg.Now = boottime.Now
	}
	var seed [8]byte
	rand.Read(seed[:]) // never fails (crypto/rand)
	p := &Prober{
		cfg: cfg, changed: make(chan struct{}, 1), events: make(chan live.Event, 256),
		probeSlots: semaphore.NewWeighted(maxProbes), serveSlots: semaphore.NewWeighted(maxServedProbes),
		detector: live.New(cfg.Self, cfg.Times, binary.BigEndian.Uint64(seed[:])),
		probed:   map[stmt.Key]bool{}, dead: map[stmt.Key]time.Duration{}, returnedAt: map[stmt.Key]time.Duration{},
		streams: map[stmt.Key]net.Conn{}, links: probeHistory{},
	}
	if cfg.Gossip != nil {
		p.hints = newHints(cfg.Key, cfg.Gossip, cfg.View, cfg.Now, p.queueHint)
	}
	return p
}

// SetInterest replaces the nodes whose death matters to this node.
func (p *Prober) SetInterest(nodes []stmt.Key) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.interest = nodes
}

// Verdicts counts the changes of the results of Dead and Sees, except those that a sleep causes.
func (p *Prober) Verdicts() uint64 { return p.verdicts.Load() }

// Changed receives a value after the result of Dead or Sees has changed.
func (p *Prober) Changed() <-chan struct{} { return p.changed }

// Dead returns the nodes that are confirmed dead, and since when, as time since boot. It is empty
// right after this host has slept.
func (p *Prober) Dead() map[stmt.Key]time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.hasSlept() {
		return map[stmt.Key]time.Duration{}
	}
	return maps.Clone(p.dead)
}

// Sees reports whether a node has been heard from since this host last slept, and is not confirmed
// dead.
func (p *Prober) Sees(k stmt.Key) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.detector.Status(k)
	return !p.hasSlept() && s.Contact != 0 && s.State != live.Dead
}

// returnGrace is how long the state of a returning node may take to arrive. The node answers probes
// first, and may have restarted.
const returnGrace = 5 * time.Second

// Returned reports whether a node that was confirmed dead has just answered again. Its claims may
// then be out of date.
func (p *Prober) Returned(k stmt.Key) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	at, was := p.returnedAt[k]
	return was && p.cfg.Now() < at+returnGrace
}

// hasSlept reports whether the host has slept since the detector's last step. The caller holds mu.
func (p *Prober) hasSlept() bool { return p.cfg.Now()-p.steppedAt > boottime.Gap }

// Live returns "alive", "suspect" or "dead", or "unknown" for a node that was not probed yet.
func (p *Prober) Live(k stmt.Key) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if k != p.cfg.Self && !p.probed[k] {
		return "unknown"
	}
	return p.detector.Status(k).State.String()
}

// Run probes and answers probes until ctx ends, and then returns nil.
func (p *Prober) Run(ctx context.Context) error {
	p.cfg.Streams.Handle(ProtoProbe, p.serveProbes)
	p.cfg.Streams.Handle(ProtoProbeVia, p.serveIndirectProbe)
	defer p.closeStreams()
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if p.hints != nil {
		if err := p.cfg.Gossip.Subscribe(ctx, TopicHint, p.hints.validateHint); err != nil {
			return fmt.Errorf("probe: %w", err)
		}
	}
	tick := time.NewTicker(probeTick)
	defer tick.Stop()
	for {
		var ev live.Event
		select {
		case <-ctx.Done():
			return nil
		case ev = <-p.events:
		case <-tick.C:
			ev = live.Tick{}
		}
		if !p.isSilent() { // afterwards, the detector starts anew as after a sleep
			p.handleEvent(ctx, &probes, p.cfg.Now(), ev)
		}
	}
}

func (p *Prober) isSilent() bool { return p.cfg.IsSilent != nil && p.cfg.IsSilent() }

// handleEvent passes ev to the detector, and updates the peer list every peersEvery ticks.
func (p *Prober) handleEvent(ctx context.Context, probes *sync.WaitGroup, now time.Duration, ev live.Event) {
	if _, isTick := ev.(live.Tick); isTick {
		if p.ticks%peersEvery == 0 {
			p.setPeers(now)
		}
		p.ticks++
	}
	p.stepDetector(ctx, probes, now, ev)
}

// setPeers gives the detector the nodes that have a node record. A member that never published one,
// or whose record has expired, is not probed.
func (p *Prober) setPeers(now time.Duration) {
	var all []stmt.Key // sorted, as Nodes is
	epochs := map[stmt.Key]uint64{}
	for _, n := range p.cfg.View().Nodes() {
		all, epochs[n.Key] = append(all, n.Key), n.Epoch
	}
	unknown := func(k stmt.Key) bool {
		_, known := slices.BinarySearchFunc(all, k, stmt.Key.Compare)
		return !known
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	interest := slices.DeleteFunc(slices.Clone(p.interest), unknown)
	p.detector.Step(now, live.Peers{All: all, Interest: interest, Epochs: epochs}) // the loop below handles the effects of a sleep
	for k := range p.dead {
		if unknown(k) || p.detector.Status(k).State != live.Dead {
			delete(p.dead, k)
			p.verdicts.Add(1)
		}
	}
	maps.DeleteFunc(p.returnedAt, func(_ stmt.Key, at time.Duration) bool { return now >= at+returnGrace })
	maps.DeleteFunc(p.probed, func(k stmt.Key, _ bool) bool { return unknown(k) })
	maps.DeleteFunc(p.links, func(k stmt.Key, _ []probeResult) bool { return unknown(k) })
}

func (p *Prober) stepDetector(ctx context.Context, probes *sync.WaitGroup, now time.Duration, ev live.Event) {
	p.mu.Lock()
	changed := false
	if c, ok := ev.(live.Contact); ok {
		s := p.detector.Status(c.Key)
		changed = s.Contact == 0 && s.State != live.Dead // first contact with this peer
	}
	effects := p.detector.Step(now, ev)
	p.steppedAt = now
	for _, e := range effects {
		switch e := e.(type) {
		case live.Ping:
			p.probed[e.To] = true
		case live.Changed:
			changed = p.recordChange(e) || changed
		}
	}
	if changed {
		p.verdicts.Add(1) // under mu, so that a caller who sees the change by Live sees this too
	}
	p.mu.Unlock()
	for _, e := range effects {
		switch e := e.(type) {
		case live.Ping:
			p.spawnProbe(probes, func() { p.ping(ctx, e) })
		case live.PingReq:
			for _, via := range e.Via {
				p.spawnProbe(probes, func() { p.pingVia(ctx, via, e) })
			}
		case live.Tell:
			if p.hints != nil {
				p.spawnProbe(probes, func() { p.sendHint(ctx, e) })
			}
		}
	}
	if changed {
		wakeup.Send(p.changed)
	}
}

func (p *Prober) sendHint(ctx context.Context, e live.Tell) {
	if err := p.hints.publishHint(ctx, e.Hint); err != nil && ctx.Err() == nil {
		p.cfg.Logger.Debug("hint", "peer", e.Peer, "err", err) // others send hints too, or probe
	}
}

// queueHint queues a received hint, or drops it if the prober is behind.
func (p *Prober) queueHint(h live.Heard) {
	wakeup.TryPut[live.Event](p.events, h)
}

// recordChange records a node's new state, and reports whether Dead changed. The caller holds mu.
func (p *Prober) recordChange(e live.Changed) bool {
	_, was := p.dead[e.Key]
	switch e.State {
	case live.Dead:
		p.dead[e.Key] = e.Since
		delete(p.returnedAt, e.Key)
		p.cfg.Logger.Warn("node does not answer", "peer", e.Key)
	case live.Alive:
		delete(p.dead, e.Key)
		if was {
			p.returnedAt[e.Key] = p.cfg.Now()
			p.cfg.Logger.Info("node answers again", "peer", e.Key)
		}
	}
	return was != (e.State == live.Dead)
}

// spawnProbe runs a probe in the background, unless too many are running. The detector counts a
// skipped probe as unanswered, and many of those make it doubt this node's own health.
func (p *Prober) spawnProbe(probes *sync.WaitGroup, f func()) {
	if !p.probeSlots.TryAcquire(1) {
		return
	}
	probes.Go(func() {
		defer p.probeSlots.Release(1)
		defer panics.Contain(panics.Stream, nil)
		f()
	})
}

func (p *Prober) queueEvent(ctx context.Context, ev live.Event) {
	wakeup.Put(ctx, p.events, ev)
}

func (p *Prober) ping(ctx context.Context, e live.Ping) {
	began := p.cfg.Now()
	err := p.probeDirect(ctx, e.To)
	if ctx.Err() != nil {
		return // this node is stopping
	}
	p.recordProbe(e.To, began, err)
	if err == nil {
		p.queueEvent(ctx, live.Contact{Key: e.To})
	}
}

func (p *Prober) pingVia(ctx context.Context, via stmt.Key, e live.PingReq) {
	ctx, cancel := context.WithTimeout(ctx, viaTimeout)
	defer cancel()
	c, err := p.cfg.Streams.Open(ctx, PeerOf(via), ProtoProbeVia)
	if err != nil {
		return
	}
	defer c.Close()
	var answer [1]byte
	if roundTrip(ctx, c, e.Target[:], answer[:]) != nil {
		return
	}
	p.queueEvent(ctx, live.Contact{Key: via})
	if answer[0] == 1 {
		p.queueEvent(ctx, live.Contact{Key: e.Target})
	}
}

// probeDirect probes one node. It reuses the last probe's stream, because opening one costs far
// more than a probe.
func (p *Prober) probeDirect(ctx context.Context, k stmt.Key) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var nonce, echo [8]byte
	rand.Read(nonce[:]) // never fails (crypto/rand)
	if c := p.takeStream(k); c != nil {
		if roundTrip(ctx, c, nonce[:], echo[:]) == nil && echo == nonce {
			p.keepStream(k, c)
			return nil
		}
		c.Close() // the peer may have restarted: retry on a new stream
	}
	c, err := p.cfg.Streams.Open(ctx, PeerOf(k), ProtoProbe)
	if err != nil {
		return fmt.Errorf("probe: %w", err)
	}
	if err := roundTrip(ctx, c, nonce[:], echo[:]); err != nil {
		return errors.Join(err, c.Close())
	}
	if echo != nonce {
		return errors.Join(errors.New("probe: wrong echo"), c.Close())
	}
	p.keepStream(k, c)
	return nil
}

func (p *Prober) takeStream(k stmt.Key) net.Conn {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.streams[k]
	delete(p.streams, k)
	return c
}

func (p *Prober) keepStream(k stmt.Key, c net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, have := p.streams[k]; have || p.closed {
		c.Close()
		return
	}
	p.streams[k] = c
}

// closeStreams closes the idle streams, and keeps no new ones.
func (p *Prober) closeStreams() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, c := range p.streams {
		c.Close()
	}
}

// roundTrip writes a request and reads an answer of fixed length.
func roundTrip(ctx context.Context, c net.Conn, request, answer []byte) error {
	if d, ok := ctx.Deadline(); ok {
		if err := c.SetDeadline(d); err != nil {
			return fmt.Errorf("probe: %w", err)
		}
	}
	stop := context.AfterFunc(ctx, func() { _ = c.SetDeadline(time.Unix(1, 0)) }) // wakes the read
	defer stop()
	if _, err := c.Write(request); err != nil {
		return fmt.Errorf("probe: %w", err)
	}
	if _, err := io.ReadFull(c, answer); err != nil {
		return fmt.Errorf("probe: %w", err)
	}
	return nil
}

// memberKey returns the key of a peer, and reports whether it is a member node.
func (p *Prober) memberKey(from peer.ID) (stmt.Key, bool) {
	k, err := KeyOf(from)
	return k, err == nil && p.cfg.View().IsMember(k, stmt.RoleNode)
}

// serveProbes answers probes until the stream ends. Each probe shows that its sender is alive.
func (p *Prober) serveProbes(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { c.Close() })
	defer stop()
	var b [8]byte
	for {
		k, ok := p.memberKey(from)
		if !ok || c.SetDeadline(time.Now().Add(idleProbe)) != nil {
			return
		}
		if _, err := io.ReadFull(c, b[:]); err != nil || p.isSilent() {
			return
		}
		if _, err := c.Write(b[:]); err != nil {
			return
		}
		p.queueEvent(ctx, live.Contact{Key: k})
	}
}

func (p *Prober) serveIndirectProbe(ctx context.Context, from peer.ID, c net.Conn) {
	defer c.Close()
	if p.isSilent() || !p.serveSlots.TryAcquire(1) {
		return // the sender asks other nodes too
	}
	defer p.serveSlots.Release(1)
	if _, ok := p.memberKey(from); !ok || c.SetDeadline(time.Now().Add(viaTimeout)) != nil {
		return
	}
	var k stmt.Key
	if _, err := io.ReadFull(c, k[:]); err != nil || !p.cfg.View().IsMember(k, stmt.RoleNode) {
		return
	}
	var answer [1]byte
	if k == p.cfg.Self || p.probeDirect(ctx, k) == nil {
		answer[0] = 1
	}
	_, _ = c.Write(answer[:]) // the sender retries
}
