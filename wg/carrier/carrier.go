package carrier

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.zx2c4.com/wireguard/conn"

	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg/forward"
)

// Streams opens streams to hosts that are members, through a relay if necessary.
type Streams interface {
	OpenStream(ctx context.Context, host peer.ID) (io.ReadWriteCloser, error)
}

// Config configures a [Carrier]. Socket, Streams and Now are required.
type Config struct {
	Socket *Socket
	// Self is this host. Datagrams that local stations send to it are delivered locally.
	Self    peer.ID
	Streams Streams
	// Addresses returns this node's own addresses, best first. The carrier discovers addresses on
	// the outside of a NAT itself.
	Addresses func() []netip.AddrPort
	// Seen returns unannounced addresses of a host, such as the sources of its connections.
	Seen func(host peer.ID) []netip.AddrPort
	// Inner lists the prefixes of the mesh itself. No path may lead through them.
	Inner []netip.Prefix
	// Witnesses returns directly reachable hosts that may see this node's external address, best
	// first. The carrier probes them to learn that address while another host has no direct path.
	Witnesses func() []peer.ID
	Now       func() time.Duration // time since boot, including suspension
	Log       *slog.Logger         // nil: slog.Default()
}

// Limits and timeouts of a carrier.
const (
	maxHosts         = 4096 // hosts with a session
	maxUnlistedHosts = 1024 // of these, hosts that are not listed in Carrier.Hosts
	maxObserved      = 4    // external addresses that other hosts have reported
	maxTunnels       = 2    // per host: both sides may have opened one
	tickInterval     = 250 * time.Millisecond
	openTimeout      = 20 * time.Second
	minOpenBackoff   = 2 * time.Second // first backoff; doubles up to maxOpenBackoff
	maxOpenBackoff   = time.Minute
)

// Carrier transports datagrams between hosts. It is safe for concurrent use.
type Carrier struct {
	cfg   Config
	table *forward.Table
	wake  chan struct{} // capacity 1

	self     netip.AddrPort // virtual address of Config.Self; zero: none
	injected chan injectedDatagram
	stations atomic.Pointer[map[string]Station] // never nil
	sources  atomic.Pointer[map[netip.AddrPort]netip.AddrPort]

	mu       sync.RWMutex
	names    map[netip.AddrPort]peer.ID // hosts that stations may send to
	hosts    map[netip.AddrPort]*host   // hosts with a session, by virtual address
	sessions map[uint64]*host           // the same hosts, by our session number
	observed []netip.AddrPort           // our external addresses, latest first
	ctx      context.Context            // nil unless Run is running
	tasks    sync.WaitGroup
}

// Station is a WireGuard endpoint behind the port: a guest, or a kernel device. Deliver receives
// the datagrams addressed to it, and must not retain b.
type Station struct {
	Public  [32]byte
	Deliver func(b []byte, from netip.AddrPort)
}

// ownDevice is the station name of the device that uses the carrier's Bind.
const ownDevice = ""

// New returns a Carrier that does nothing until [Carrier.Run] is called.
func New(cfg Config) (*Carrier, error) {
	if cfg.Socket == nil || cfg.Streams == nil || cfg.Now == nil {
		return nil, errors.New("carrier: Socket, Streams and Now must be set")
	}
	if cfg.Addresses == nil {
		cfg.Addresses = func() []netip.AddrPort { return nil }
	}
	if cfg.Witnesses == nil {
		cfg.Witnesses = func() []peer.ID { return nil }
	}
	if cfg.Seen == nil {
		cfg.Seen = func(peer.ID) []netip.AddrPort { return nil }
	}
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	c := &Carrier{cfg: cfg, table: forward.New(cfg.Now), wake: make(chan struct{}, 1), injected: make(chan injectedDatagram, maxInjected),
		names: map[netip.AddrPort]peer.ID{}, hosts: map[netip.AddrPort]*host{}, sessions: map[uint64]*host{}}
	if cfg.Self != "" {
		c.self = Address(cfg.Self)
	}
	c.stations.Store(&map[string]Station{})
	c.sources.Store(&map[netip.AddrPort]netip.AddrPort{})
	cfg.Socket.handler.Store(&handler{probe: c.handleProbe, datagram: c.handleDatagram})
	return c, nil
}

// SetHosts replaces the set of hosts that stations may send to. Other hosts may still connect.
func (c *Carrier) SetHosts(ids []peer.ID) {
	names := make(map[netip.AddrPort]peer.ID, len(ids))
	for _, id := range ids {
		names[Address(id)] = id
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.names = names
}

// SetStations replaces the stations behind the port, keyed by name. device is the public key of the
// device that uses [Carrier.Bind], or zero if there is no such device.
func (c *Carrier) SetStations(device [32]byte, stations map[string]Station) {
	keys := make(map[string][32]byte, len(stations)+1)
	kept := make(map[string]Station, len(stations))
	for name, s := range stations {
		if name != ownDevice {
			keys[name], kept[name] = s.Public, s
		}
	}
	if device != ([32]byte{}) {
		keys[ownDevice] = device
	}
	c.stations.Store(&kept)
	c.table.Set(keys)
}

// resolveHost maps a real address of a known host to its virtual address. A station that heard from
// the host before the address was verified replies to the real address, and the reply must reach
// the host by any path.
func (c *Carrier) resolveHost(to *endpoint) *endpoint {
	if h, ok := (*c.sources.Load())[to.to]; ok {
		return &endpoint{to: h}
	}
	return to
}

// routeDatagrams sends datagrams that the forwarding table has allowed.
func (c *Carrier) routeDatagrams(bufs [][]byte, to *endpoint) error {
	if !IsHost(to.to) {
		std := to.std
		if std == nil {
			std = &conn.StdNetEndpoint{AddrPort: to.to}
		}
		return c.cfg.Socket.sendDirect(bufs, std)
	}
	if to.to == c.self {
		for _, b := range bufs {
			if c.deliverToStation(b, c.self) {
				c.injectDatagram(b, c.self)
			}
		}
		return nil
	}
	h := c.hostAt(to.to)
	if h == nil {
		return fmt.Errorf("carrier: no host has the address %s", to.to)
	}
	h.markUsed(c.cfg.Now())
	r := h.route.Load()
	if r.direct.IsValid() {
		// If the direct send fails, fall back to the stream.
		if err := c.cfg.Socket.sendDirect(bufs, &conn.StdNetEndpoint{AddrPort: r.direct}); err == nil && !r.stream {
			return nil
		}
	}
	if !h.queueForStream(bufs) {
		wakeup.Send(c.wake) // Run must open a stream
	}
	return nil
}

// handleDatagram delivers a datagram from the socket. It returns the source, as a virtual address
// if the host is known, and whether the datagram is for the own device.
func (c *Carrier) handleDatagram(b []byte, from netip.AddrPort) (netip.AddrPort, bool) {
	if h, ok := (*c.sources.Load())[from]; ok {
		from = h
		if h := c.existingHost(from); h != nil {
			h.markUsed(c.cfg.Now())
		}
	}
	return from, c.deliverToStation(b, from)
}

// deliverToStation passes a datagram to its station, or returns true if it is for the own device.
func (c *Carrier) deliverToStation(b []byte, from netip.AddrPort) bool {
	name, ok := c.table.In(b, from)
	if !ok {
		return false
	}
	if name == ownDevice {
		return true
	}
	if s, ok := (*c.stations.Load())[name]; ok {
		s.Deliver(b, from)
	}
	return false
}

func (c *Carrier) handleProbe(b []byte, from netip.AddrPort) {
	if c.isMeshAddress(from) {
		return
	}
	c.mu.RLock()
	h := c.sessions[sessionOf(b)]
	c.mu.RUnlock()
	if h == nil {
		return
	}
	echo, seen, ok := h.receiveProbe(c.cfg.Now(), b, from)
	if !ok {
		return
	}
	if echo != nil {
		// A lost echo counts as a lost probe, and another probe follows.
		_ = c.cfg.Socket.sendDirect([][]byte{echo}, &conn.StdNetEndpoint{AddrPort: from})
	}
	c.publishSources()
	if seen.IsValid() && !c.isMeshAddress(seen) {
		c.recordObservedAddress(seen)
	}
}

func (c *Carrier) isMeshAddress(a netip.AddrPort) bool {
	return slices.ContainsFunc(c.cfg.Inner, func(p netip.Prefix) bool { return p.Contains(a.Addr()) })
}

// recordObservedAddress stores our external address, and announces a new one to all hosts.
func (c *Carrier) recordObservedAddress(at netip.AddrPort) {
	c.mu.Lock()
	known := slices.Contains(c.observed, at)
	if !known {
		c.observed = append([]netip.AddrPort{at}, c.observed[:min(len(c.observed), maxObserved-1)]...)
	}
	hosts := slices.Collect(maps.Values(c.hosts))
	c.mu.Unlock()
	if !known {
		for _, h := range hosts {
			h.sendGreeting(c.localAddresses())
		}
	}
}

// localAddresses returns this node's own addresses, followed by its observed external ones.
func (c *Carrier) localAddresses() addressList {
	out := slices.Clone(c.cfg.Addresses())
	own := min(len(out), maxCandidates-maxObserved)
	out = out[:own]
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, a := range c.observed {
		if !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	return addressList{out, own}
}

// publishSources rebuilds the map from real source addresses to hosts. A verified address wins over
// one that was only seen, because the source of a UDP datagram can be forged.
func (c *Carrier) publishSources() {
	c.mu.Lock()
	defer c.mu.Unlock()
	sources, proved := map[netip.AddrPort]netip.AddrPort{}, map[netip.AddrPort]netip.AddrPort{}
	for at, h := range c.hosts { // any order: an address shared by two hosts goes to either
		p, seen := h.sourceAddresses()
		for _, a := range p {
			proved[a] = at
		}
		for _, a := range seen {
			sources[a] = at
		}
	}
	maps.Copy(sources, proved)
	c.sources.Store(&sources)
}

func (c *Carrier) existingHost(at netip.AddrPort) *host {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.hosts[at]
}

// hostAt returns the host with a virtual address, and starts a session if needed. It returns nil if
// the host is unknown or there are too many sessions.
func (c *Carrier) hostAt(at netip.AddrPort) *host {
	if h := c.existingHost(at); h != nil {
		return h
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if id, ok := c.names[at]; ok {
		return c.startSession(id, at)
	}
	return c.hosts[at] // it may have connected meanwhile
}

// startSession returns the host at the address at, and creates it if needed. It returns nil if
// there are too many sessions. The caller holds c.mu.
func (c *Carrier) startSession(id peer.ID, at netip.AddrPort) *host {
	if h := c.hosts[at]; h != nil {
		return h
	}
	if len(c.hosts) >= maxHosts {
		return nil
	}
	if _, wanted := c.names[at]; !wanted && c.countUnlisted() >= maxUnlistedHosts {
		return nil
	}
	var s probeSecret
	rand.Read(s.key[:])
	var n [8]byte
	rand.Read(n[:])
	s.session = binary.BigEndian.Uint64(n[:])
	h := newHost(id, s, c.cfg.Now())
	c.hosts[at], c.sessions[s.session] = h, h
	wakeup.Send(c.wake)
	return h
}

// countUnlisted counts sessions with hosts that are not in c.names. The caller holds c.mu.
func (c *Carrier) countUnlisted() (n int) {
	if len(c.hosts) < maxUnlistedHosts {
		return 0
	}
	for at := range c.hosts { // any order: only the count matters
		if _, wanted := c.names[at]; !wanted {
			n++
		}
	}
	return n
}

// Run maintains paths until ctx ends, and then closes every stream.
func (c *Carrier) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	c.mu.Lock()
	c.ctx = ctx
	c.mu.Unlock()
	defer func() {
		cancel()
		c.mu.Lock()
		c.ctx = nil
		c.mu.Unlock()
		c.tasks.Wait()
	}()
	for {
		var timer <-chan time.Time
		if c.maintainHosts(ctx) {
			timer = time.After(tickInterval)
		}
		if !wakeup.WaitEither(ctx, c.wake, timer) {
			return nil
		}
	}
}

// maintainHosts sends due probes, opens needed streams and forgets idle hosts. It reports whether
// any host remains.
func (c *Carrier) maintainHosts(ctx context.Context) bool {
	now := c.cfg.Now()
	c.mu.Lock()
	hosts := make(map[netip.AddrPort]*host, len(c.hosts))
	for at, h := range c.hosts {
		if h.isIdle(now) {
			delete(c.hosts, at)
			delete(c.sessions, h.sess.ours.session)
			h.close()
			continue
		}
		hosts[at] = h
	}
	c.mu.Unlock()
	c.askWitnesses(now, hosts)
	for at, h := range hosts {
		for _, o := range h.dueProbes(now) {
			// A failed send counts as a lost probe.
			_ = c.cfg.Socket.sendDirect([][]byte{o.b}, &conn.StdNetEndpoint{AddrPort: o.to})
		}
		if h.beginOpening(now) {
			c.tasks.Go(func() { c.openStream(ctx, h, at) })
		}
	}
	return len(hosts) > 0
}

// maxWitnesses limits the hosts that are asked for our external address at one time.
const maxWitnesses = 2

// askWitnesses keeps sessions with witnesses active while a busy host has no direct path. Their
// echoes contain this node's external address.
func (c *Carrier) askWitnesses(now time.Duration, hosts map[netip.AddrPort]*host) {
	var ids []peer.ID
	asked := map[netip.AddrPort]bool{}
	for at, h := range hosts {
		if !h.lacksDirectPath(now) {
			continue
		}
		if ids == nil {
			if ids = c.cfg.Witnesses(); len(ids) == 0 {
				return
			}
			ids = ids[:min(len(ids), maxWitnesses)]
			for _, id := range ids {
				asked[Address(id)] = true
			}
		}
		if asked[at] {
			continue // this host is itself a witness
		}
		for _, id := range ids {
			if w := c.ensureSession(id); w != nil {
				w.markUsed(now)
			}
		}
		return
	}
}

// ensureSession returns the host with a session, or nil if there are too many sessions.
func (c *Carrier) ensureSession(id peer.ID) *host {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.startSession(id, Address(id))
}
