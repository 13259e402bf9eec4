package meshagent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/libp2p/go-libp2p/core/peer"
	"golang.org/x/sync/errgroup"
	"golang.zx2c4.com/wireguard/tun"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"

	"github.com/formthefog/formation/cmd/internal/protocol/meshpeers"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/carrier"
	"github.com/formthefog/formation/wg/dns"
	"github.com/formthefog/formation/wg/embedded"
)

// Swarm connects the device to the nodes.
type Swarm interface {
	// FetchReport asks a node for the statements about the owner's mesh.
	FetchReport(ctx context.Context) (NodeReport, error)
	// OpenStream opens a stream to a host, for WireGuard datagrams.
	OpenStream(ctx context.Context, host peer.ID) (io.ReadWriteCloser, error)
	// ConnectedAddrs returns the UDP addresses of the connections with a host.
	ConnectedAddrs(host peer.ID) []netip.AddrPort
	// Witnesses returns nodes that see the device from outside its NAT, best first.
	Witnesses() []peer.ID
}

// Config configures a [Mesh]. Only TUN and Log are optional.
type Config struct {
	Identity
	Key   wg.Key // private
	Swarm Swarm
	// TUN creates the interface for a device with the given addresses. If it is nil, the Mesh uses
	// a network stack in this process, which Reach and Dial require.
	TUN func(addresses []netip.Addr) (tun.Device, error)
	Now func() time.Duration // time since boot
	Log *slog.Logger
}

const (
	// MTU is the packet size that every path supports.
	MTU = 1280
	// refreshInterval is the time between two fetches of the peers. After a failure the wait starts
	// short, because the network of a booting machine is often only seconds away, and then doubles.
	refreshInterval  = 10 * time.Second
	minRetryInterval = time.Second
	maxRetryInterval = 30 * time.Second
	// fetchTimeout limits one such request.
	fetchTimeout = 20 * time.Second
	// keepaliveInterval keeps the path of a silent connection open. Hosts forget an idle path after
	// minutes, and NATs sooner.
	keepaliveInterval = 25 * time.Second
	// The interval between pings grows from minPingInterval to maxPingInterval.
	minPingInterval = 200 * time.Millisecond
	maxPingInterval = 2 * time.Second
	// dial4Timeout limits an attempt over IPv4.
	dial4Timeout = 5 * time.Second
)

// ErrNoPeer means that no peer of the device matches the target.
var ErrNoPeer = errors.New("no such replica or node is on the mesh")

// Mesh is a device and its peers. It is safe for concurrent use.
type Mesh struct {
	cfg             Config
	space           wg.Space
	address         netip.Addr // IPv6
	socket          *carrier.Socket
	carrier         *carrier.Carrier
	device          *embedded.Device
	mesh            *wg.Mesh
	stack           *userStack // nil with a TUN
	refreshRequests chan struct{}
	peersChanged    chan struct{} // capacity 1; see PeersChanged
	retry           chan Peer     // silent peers to ping again

	mu      sync.Mutex
	known   VerifiedPeers
	uses    map[wg.Key]int // open connections and attempts, per peer
	err     error          // of the last fetch
	silence silenceTracker
}

// New opens the device and its UDP port. The caller must call [Mesh.Run], which releases them.
func New(cfg Config) (*Mesh, error) {
	cfg.Log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	space, err := wg.NewSpace(cfg.Network, cfg.Full().Prefix4)
	if err != nil {
		return nil, err
	}
	m := &Mesh{
		cfg: cfg, space: space, address: cfg.Identity.Address(space),
		refreshRequests: make(chan struct{}), peersChanged: make(chan struct{}, 1), retry: make(chan Peer, maxRetries), uses: map[wg.Key]int{},
	}
	if m.socket, err = carrier.Listen(0, netip.Addr{}); err != nil {
		return nil, err
	}
	if err := m.openDevice(); err != nil {
		return nil, errors.Join(err, m.socket.Close())
	}
	return m, nil
}

// addressSeed returns the bytes from which the device's address is derived (docs/reference/wire.md).
func (i Identity) addressSeed() []byte {
	return append(append([]byte("d"), i.Owner[:]...), i.Device[:]...)
}

// Address returns the device's IPv6 address in a mesh.
func (i Identity) Address(space wg.Space) netip.Addr { return space.Address6(i.addressSeed()) }

// Address4 returns the device's IPv4 address in a mesh. In a conflict, a replica wins it.
func (i Identity) Address4(space wg.Space) netip.Addr { return space.Candidate4(i.addressSeed(), 0) }

func (m *Mesh) openDevice() (err error) {
	m.carrier, err = carrier.New(carrier.Config{
		Socket: m.socket, Streams: m.cfg.Swarm, Addresses: m.localAddresses,
		Seen: m.cfg.Swarm.ConnectedAddrs, Witnesses: m.cfg.Swarm.Witnesses, Now: m.cfg.Now, Log: m.cfg.Log,
	})
	if err != nil {
		return err
	}
	var dev tun.Device
	if m.cfg.TUN != nil {
		dev, err = m.cfg.TUN(m.Addresses())
	} else {
		m.stack, err = newStack(m.Addresses())
		dev = m.stack
	}
	if err != nil {
		return fmt.Errorf("mesh: interface: %w", err)
	}
	if m.device, err = embedded.Open(embedded.Config{TUN: dev, Bind: m.carrier.Bind(), Key: m.cfg.Key, Log: m.cfg.Log}); err != nil {
		return err
	}
	m.carrier.SetStations(m.cfg.Key.PublicKey(), nil)
	if m.mesh, err = wg.New(wg.Config{Device: m.device, Space: m.space, Log: m.cfg.Log}); err != nil {
		m.device.Close()
	}
	return err
}

// localAddresses returns this machine's addresses, with the mesh's port.
func (m *Mesh) localAddresses() []netip.AddrPort {
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		m.cfg.Log.Debug("cannot list this machine's addresses", "err", err)
		return nil
	}
	var out []netip.AddrPort
	for _, a := range addrs {
		p, err := netip.ParsePrefix(a.String())
		if err != nil || p.Addr().IsLinkLocalUnicast() || m.space.Contains(p.Addr()) {
			continue
		}
		out = append(out, netip.AddrPortFrom(p.Addr(), m.socket.Port()))
	}
	return out
}

// Addresses returns the device's IPv6 and IPv4 addresses.
func (m *Mesh) Addresses() []netip.Addr {
	return []netip.Addr{m.address, m.cfg.Identity.Address4(m.space)}
}

// Space returns the address space of the mesh.
func (m *Mesh) Space() wg.Space { return m.space }

// Device returns the WireGuard device.
func (m *Mesh) Device() *embedded.Device { return m.device }

// Run keeps the peers in sync with the verified statements, until ctx ends or the device stops.
func (m *Mesh) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.carrier.Run(ctx) })
	g.Go(func() error { return m.mesh.Run(ctx) })
	g.Go(func() error { m.refreshLoop(ctx); return nil })
	if m.stack != nil {
		g.Go(func() error { m.retrySilentPeers(ctx); return nil })
	}
	g.Go(func() error {
		select {
		case <-ctx.Done():
			return nil
		case <-m.device.Done():
			return errors.New("mesh: the device has ended")
		}
	})
	err := g.Wait()
	m.device.Close()
	return errors.Join(err, m.socket.Close())
}

// refreshLoop updates the peers periodically, when one stalls, and whenever Refresh asks.
func (m *Mesh) refreshLoop(ctx context.Context) {
	var stalls stallDetector
	retry := minRetryInterval
	for ctx.Err() == nil {
		began := time.Now()
		if err := m.updatePeers(ctx); err == nil {
			retry = minRetryInterval
			m.awaitRefresh(ctx, &stalls, refreshShare*time.Since(began), refreshInterval)
		} else if ctx.Err() == nil {
			m.cfg.Log.Warn("mesh: cannot update the peers", "err", err)
			m.awaitRefresh(ctx, &stalls, retry, retry)
			retry = min(2*retry, maxRetryInterval)
		}
	}
}

// updatePeers fetches and verifies the statements once. If no node answers, the peers stay.
func (m *Mesh) updatePeers(ctx context.Context) error {
	actx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	t, err := m.cfg.Swarm.FetchReport(actx)
	m.mu.Lock()
	known := m.known
	m.mu.Unlock()
	if err == nil {
		known, err = Verify(m.cfg.Identity, m.cfg.Key.PublicKey(), m.space, t.WithPermanent(known))
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	defer wakeup.Send(m.peersChanged)
	m.err = err
	if err != nil && !errors.Is(err, ErrUnlisted) {
		return err
	}
	m.known = known
	m.programPeers()
	return err
}

// programPeers passes the peers to the device. The caller holds m.mu.
func (m *Mesh) programPeers() {
	peers := lists.Map(m.known.Peers, func(p Peer) meshpeers.Peer { return p.Peer })
	want := meshpeers.WireGuardPeers(peers)
	for i, w := range want {
		if m.uses[w.Key] > 0 {
			want[i].Keepalive = keepaliveInterval
		}
	}
	m.carrier.SetHosts(meshpeers.Hosts(peers))
	if err := m.mesh.Set(want); err != nil {
		m.cfg.Log.Warn("mesh: skipped invalid peers", "err", err)
	}
}

// PeersChanged returns a channel that receives a value after each attempt to update the peers.
func (m *Mesh) PeersChanged() <-chan struct{} { return m.peersChanged }

// Peers returns the device's peers, and the error of the last attempt to update them.
func (m *Mesh) Peers() ([]Peer, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.known.Peers, m.err
}

// Names returns the mesh names of the owner's replicas, and the errors of invalid ones.
func (m *Mesh) Names() ([]dns.Name, []error) {
	m.mu.Lock()
	book := m.known.Book
	m.mu.Unlock()
	if book == nil {
		return nil, nil
	}
	return book.Names(nil)
}

// holdPath keeps the peer's path alive until done is called.
func (m *Mesh) holdPath(key wg.Key) (done func()) {
	count := func(by int) {
		m.mu.Lock()
		defer m.mu.Unlock()
		before := m.uses[key]
		if m.uses[key] = before + by; m.uses[key] == 0 {
			delete(m.uses, key)
		}
		if before == 0 || m.uses[key] == 0 {
			m.programPeers()
		}
	}
	count(1)
	return sync.OnceFunc(func() { count(-1) })
}

// lookupPeer finds the target among the peers, and refreshes them once if it is missing.
func (m *Mesh) lookupPeer(ctx context.Context, t Target) (Peer, error) {
	for asked := false; ; asked = true {
		peers, err := m.Peers()
		if p, ok := findPeer(peers, t); ok {
			return p, nil
		}
		if asked {
			return Peer{}, errors.Join(ErrNoPeer, err)
		}
		if err := m.Refresh(ctx); err != nil {
			return Peer{}, err
		}
	}
}

// Refresh updates the peers now, and returns when the answer has been verified.
func (m *Mesh) Refresh(ctx context.Context) error {
	// The first of the two rounds may have started before this call.
	for range 2 {
		if !wakeup.Put(ctx, m.refreshRequests, struct{}{}) {
			return ctx.Err()
		}
	}
	return nil
}

// ReachedPeer is a peer that has answered over the mesh. It must be closed.
type ReachedPeer struct {
	m    *Mesh
	peer Peer
	done func()
}

// Reach finds the target and waits until it answers a ping. If hasty is true and the peer recently
// did not answer, Reach returns ErrSilent at once.
func (m *Mesh) Reach(ctx context.Context, t Target, hasty bool) (*ReachedPeer, error) {
	if m.stack == nil {
		return nil, errors.New("mesh: the device uses a system interface, so it cannot dial")
	}
	p, err := m.lookupPeer(ctx, t)
	if err != nil {
		return nil, err
	}
	if hasty && m.isSilent(p) {
		return nil, ErrSilent
	}
	r := &ReachedPeer{m: m, peer: p, done: m.holdPath(wg.Key(p.Key))}
	echoes, err := m.pingUntilAnswered(ctx, p.Address6)
	m.recordPingResult(wg.Key(p.Key), echoes, err)
	if err != nil {
		r.Close()
		m.scheduleRetry(p)
		return nil, fmt.Errorf("%s does not answer on the mesh: %w", p, err)
	}
	return r, nil
}

// Close releases the path. Connections from Dial keep it alive on their own.
func (r *ReachedPeer) Close() { r.done() }

// Dial connects to a TCP port of the peer over IPv6, or over IPv4 if that is refused. The
// connection supports CloseWrite. The error is ErrRefused if nothing listens.
func (r *ReachedPeer) Dial(ctx context.Context, port uint16) (net.Conn, error) {
	c, err := r.m.stack.dial(ctx, netip.AddrPortFrom(r.peer.Address6, port))
	if isRefused(err) {
		err = fmt.Errorf("%w: %w", ErrRefused, err)
		if by4, err4 := r.dial4(ctx, port); err4 == nil {
			c, err = by4, nil
		}
	}
	if err != nil {
		return nil, fmt.Errorf("port %d of %s: %w", port, r.peer, err)
	}
	return &pathConn{TCPConn: c, done: r.m.holdPath(wg.Key(r.peer.Key))}, nil
}

// dial4 connects over IPv4. The timeout is short, because a peer that has assigned the address to
// another key does not answer.
func (r *ReachedPeer) dial4(ctx context.Context, port uint16) (*gonet.TCPConn, error) {
	if !r.peer.Address4.IsValid() {
		return nil, ErrRefused
	}
	ctx, cancel := context.WithTimeout(ctx, dial4Timeout)
	defer cancel()
	return r.m.stack.dial(ctx, netip.AddrPortFrom(r.peer.Address4, port))
}

// pathConn is a connection that keeps its peer's path alive.
type pathConn struct {
	*gonet.TCPConn
	done func()
}

func (u *pathConn) Close() error {
	u.done()
	return u.TCPConn.Close()
}

// pingUntilAnswered sends ICMPv6 echo requests until one is answered, and returns how many it sent.
// Each request has its own socket.
func (m *Mesh) pingUntilAnswered(ctx context.Context, at netip.Addr) (echoes int, err error) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answered := make(chan error, 1)
	for wait := minPingInterval; ; wait = min(wait+wait/4, maxPingInterval) {
		echoes++
		asking.Go(func() {
			err := m.pingOnce(ctx, at)
			wakeup.TryPut(answered, err) // one result is enough
		})
		select {
		case err := <-answered:
			return echoes, err
		case <-ctx.Done():
			return echoes, ctx.Err()
		case <-time.After(wait):
		}
	}
}

// pingOnce sends one request, and waits for the reply until ctx ends.
func (m *Mesh) pingOnce(ctx context.Context, at netip.Addr) error {
	c, err := m.stack.dialICMP(m.address, at)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })() // unblocks Read
	if _, err := c.Write([]byte{icmp6Echo, 0, 0, 0, 0, 0, 0, 1, 'f', 'o', 'r', 'm'}); err != nil {
		return err
	}
	_, err = c.Read(make([]byte, MTU))
	return errors.Join(ctx.Err(), err)
}

// icmp6Echo is the type of an echo request (RFC 4443).
const icmp6Echo = 128
