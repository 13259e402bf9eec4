package p2p

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/connmgr"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/network"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/protocol"
	"github.com/libp2p/go-libp2p/p2p/protocol/identify"
	"github.com/libp2p/go-libp2p/p2p/protocol/ping"
	msmux "github.com/multiformats/go-multistream"

	"github.com/formthefog/formation/internal/panics"
)

// openTimeout limits the opening of a stream for callers without a deadline.
const openTimeout = 15 * time.Second

// admittedHost is the host that the DHT, gossip, the exchange and callers use. It resets inbound
// streams on connections that are not admitted, and delays outbound streams until admission.
type admittedHost struct {
	host.Host
	gate *gate
	// find looks up a peer without known addresses. It is nil for the DHT, which would recurse.
	find func(context.Context, peer.ID) (peer.AddrInfo, error)
	// nodesOnly blocks streams to clients, so that the DHT and gossip never treat them as nodes.
	nodesOnly bool
}

func (h *admittedHost) SetStreamHandler(pid protocol.ID, f network.StreamHandler) {
	h.Host.SetStreamHandler(pid, h.requireAdmission(f))
}

func (h *admittedHost) SetStreamHandlerMatch(pid protocol.ID, m func(protocol.ID) bool, f network.StreamHandler) {
	h.Host.SetStreamHandlerMatch(pid, m, h.requireAdmission(f))
}

func (h *admittedHost) requireAdmission(f network.StreamHandler) network.StreamHandler {
	return func(s network.Stream) {
		if !h.gate.mayOpen(s.Conn()) {
			s.ResetWithError(network.StreamGated)
			return
		}
		defer panics.Contain(panics.Stream, func(error) { s.Reset() })
		f(s)
	}
}

// Connect dials the peer if necessary, and waits until it is admitted.
func (h *admittedHost) Connect(ctx context.Context, pi peer.AddrInfo) error {
	if direct, _ := network.GetForceDirectDial(ctx); !direct {
		if h.gate.admittedConn(pi.ID, true) != nil {
			return nil
		}
	}
	_, err := h.dialAndAwaitAdmission(ctx, pi, true)
	return err
}

func (h *admittedHost) dialAndAwaitAdmission(ctx context.Context, pi peer.AddrInfo, limited bool) (network.Conn, error) {
	circuits := circuitAddrs(h.Host, h.gate, pi.ID)
	if h.find != nil && len(pi.Addrs) == 0 && !slices.ContainsFunc(h.Peerstore().Addrs(pi.ID), hasTransport) && len(h.Network().ConnsToPeer(pi.ID)) == 0 {
		finding, cancel := ctx, func() {}
		if len(circuits) > 0 {
			finding, cancel = context.WithTimeout(ctx, findTimeout)
		}
		found, err := h.find(finding, pi.ID)
		cancel()
		if err != nil && len(circuits) == 0 {
			return nil, fmt.Errorf("find addresses of %s: %w", pi.ID, err)
		}
		pi.Addrs = found.Addrs
	}
	pi.Addrs = append(slices.Clip(pi.Addrs), circuits...)
	h.gate.retainPeer(pi.ID)
	defer h.gate.releasePeer(pi.ID)
	if err := h.Host.Connect(ctx, pi); err != nil {
		return nil, err
	}
	// The event for a new connection may not have arrived yet.
	for _, c := range h.Network().ConnsToPeer(pi.ID) {
		h.gate.addConn(c)
	}
	return h.gate.waitForConn(ctx, pi.ID, limited)
}

// NewStream opens a stream on an admitted connection, dialling if ctx allows.
func (h *admittedHost) NewStream(ctx context.Context, p peer.ID, pids ...protocol.ID) (network.Stream, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, openTimeout)
		defer cancel()
	}
	limited, _ := network.GetAllowLimitedConn(ctx)
	c := h.gate.admittedConn(p, limited)
	if c == nil {
		var err error
		if c, err = h.admittedConn(ctx, p, limited); err != nil {
			return nil, err
		}
	}
	if h.nodesOnly && h.gate.isClient(p) {
		return nil, fmt.Errorf("open %v to %s: %w", pids, p, ErrClientOnly)
	}
	known, err := h.Peerstore().SupportsProtocols(p, pids...)
	if err == nil && len(known) > 0 {
		return openLazily(ctx, c, known[0])
	}
	s, err := openOn(ctx, c, pids...)
	if err != nil {
		return nil, err
	}
	if err := h.Peerstore().AddProtocols(p, s.Protocol()); err != nil {
		s.ResetWithError(network.StreamProtocolNegotiationFailed)
		return nil, fmt.Errorf("remember protocol of %s: %w", p, err)
	}
	return s, nil
}

func (h *admittedHost) admittedConn(ctx context.Context, p peer.ID, limited bool) (network.Conn, error) {
	if nodial, _ := network.GetNoDial(ctx); nodial {
		h.gate.retainPeer(p)
		defer h.gate.releasePeer(p)
		return h.gate.waitForConn(ctx, p, limited)
	}
	return h.dialAndAwaitAdmission(ctx, peer.AddrInfo{ID: p}, limited)
}

// openOn opens a stream on one connection and negotiates its protocol.
func openOn(ctx context.Context, c network.Conn, pids ...protocol.ID) (network.Stream, error) {
	s, err := c.NewStream(network.WithAllowLimitedConn(ctx, "negotiate"))
	if err != nil {
		return nil, fmt.Errorf("open stream: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { s.ResetWithError(network.StreamProtocolNegotiationFailed) })
	pid, err := msmux.SelectOneOf(pids, io.ReadWriteCloser(s))
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err == nil {
		err = s.SetProtocol(pid)
	}
	if err != nil {
		s.ResetWithError(network.StreamProtocolNegotiationFailed)
		return nil, fmt.Errorf("negotiate protocol: %w", errors.Join(err, ctx.Err()))
	}
	return s, nil
}

// openLazily opens a stream for a protocol that the peer is known to support. It sends the
// negotiation with the first write, which saves a round trip.
func openLazily(ctx context.Context, c network.Conn, pid protocol.ID) (network.Stream, error) {
	s, err := c.NewStream(network.WithAllowLimitedConn(ctx, "negotiate"))
	if err != nil {
		return nil, fmt.Errorf("open stream: %w", err)
	}
	if err := s.SetProtocol(pid); err != nil {
		s.ResetWithError(network.StreamResourceLimitExceeded)
		return nil, fmt.Errorf("open stream: %w", err)
	}
	return &lazyStream{Stream: s, rw: msmux.NewMSSelect(io.ReadWriteCloser(s), pid)}, nil
}

type lazyStream struct {
	network.Stream
	rw       msmux.LazyConn
	answered atomic.Bool // the peer has accepted the protocol
	reading  atomic.Int32
}

func (s *lazyStream) Write(b []byte) (int, error) { return s.rw.Write(b) }

func (s *lazyStream) Read(b []byte) (int, error) {
	s.reading.Add(1)
	defer s.reading.Add(-1)
	n, err := s.rw.Read(b)
	if n > 0 {
		s.answered.Store(true)
	}
	return n, err
}

// Close does not wait for the negotiation to finish. If the peer is down, waiting would block a
// caller that is giving up, such as an HTTP client after its timeout.
func (s *lazyStream) Close() error {
	if s.answered.Load() {
		return s.rw.Close()
	}
	limit := time.Now()
	if s.reading.Load() == 0 { // otherwise end the blocked Read at once
		limit = limit.Add(openTimeout)
	}
	if err := s.SetReadDeadline(limit); err != nil {
		return errors.Join(err, s.Stream.Reset())
	}
	go func() { _ = s.rw.Close() }() // flushes the written data; nobody needs the result
	return nil
}

// CloseWrite sends the negotiation if nothing was written yet.
func (s *lazyStream) CloseWrite() error {
	// Ignore a Flush error: the peer may have stopped reading, and a failed negotiation shows
	// at the next Read.
	_ = s.rw.Flush()
	return s.Stream.CloseWrite()
}

// gatedResources refuses inbound streams of peers that are not admitted, below every protocol
// handler. This second check is needed because libp2p registers its own services (relay, hole
// punching, reachability) on the host without admission.
type gatedResources struct {
	network.ResourceManager
	gate    *gate
	refused func(p peer.ID, err error)
	hello   protocol.ID
	used    *activePeers
	uses    func(protocol.ID) bool // whether such a stream protects its peer
}

// GetConnLimit lets the library warn if this limit is below the connection manager's. Embedding the
// ResourceManager interface would hide the method.
func (r *gatedResources) GetConnLimit() int {
	if l, ok := r.ResourceManager.(connmgr.GetConnLimiter); ok {
		return l.GetConnLimit()
	}
	return math.MaxInt
}

func (r *gatedResources) OpenStream(p peer.ID, dir network.Direction) (network.StreamManagementScope, error) {
	s, err := r.ResourceManager.OpenStream(p, dir)
	if err != nil && dir == network.DirInbound {
		r.refused(p, err)
	}
	if err != nil {
		return s, err
	}
	return &gatedScope{StreamManagementScope: s, peer: p, inbound: dir == network.DirInbound, r: r}, nil
}

type gatedScope struct {
	network.StreamManagementScope
	peer    peer.ID
	inbound bool
	r       *gatedResources

	mu     sync.Mutex
	ended  bool
	counts bool // counted in activePeers
}

// Done is called when both directions of the stream have ended.
func (s *gatedScope) Done() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended = true; s.counts {
		s.counts = false
		s.r.used.removeStream(s.peer)
	}
	s.StreamManagementScope.Done()
}

func (s *gatedScope) protectPeer(pid protocol.ID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.ended && !s.counts && s.r.uses(pid) {
		s.counts = s.r.used.addStream(s.peer)
	}
}

func (s *gatedScope) SetProtocol(pid protocol.ID) error {
	needsAdmission := s.inbound && !slices.Contains([]protocol.ID{identify.ID, identify.IDPush, ping.ID, s.r.hello}, pid)
	if needsAdmission && !s.r.gate.hasAdmitted(s.peer) {
		return fmt.Errorf("protocol %s for %s: %w", pid, s.peer, ErrRefused)
	}
	err := s.StreamManagementScope.SetProtocol(pid)
	if err == nil {
		s.protectPeer(pid)
	} else if s.inbound {
		s.r.refused(s.peer, err)
	}
	return err
}
