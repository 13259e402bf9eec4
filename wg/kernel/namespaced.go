//go:build linux

package kernel

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/wg"
)

// NamespacedDevice is a kernel device whose datagrams this process transports. The interface is in the
// caller's network namespace. Its UDP port is in a private namespace, so no network reaches the
// port and it conflicts with no other. The private namespace ends with the process, even after a
// crash. The disconnected interface then remains until [Sweep] removes it.
//
// Peers may send only to the device's own addresses ([NamespacedDevice.Own]), so they cannot reach the
// networks behind a machine that forwards packets.
//
// The kernel opens its own UDP socket on every address, but the mesh shares one port with QUIC. With a loopback
// port for each peer instead of a namespace, WireGuard's port would be open to every network and local program.
// The filter is one of tc, which ends with the interface; an nftables table would outlive the process. Each
// datagram crosses this process once more, and gains cryptography in the kernel and the usual wg tool.
type NamespacedDevice struct {
	*Device
	filter       *filter
	conn         *net.UDPConn
	device       netip.AddrPort // the device's UDP address in the private namespace
	gone         chan struct{}
	stopWatching chan struct{} // closed to stop watchRemoval
	watch        sync.WaitGroup

	mu      sync.Mutex
	remotes remoteMap
}

// OpenNamespaced creates a device and checks that it can send. It needs the privileges to create
// interfaces and network namespaces. The error is [ErrUnsupported] or [ErrNoFilter] if the kernel
// lacks a feature. cfg.Port is the port that the device reports; it is not bound in the caller's
// namespace.
func OpenNamespaced(cfg Config) (*NamespacedDevice, error) {
	if cfg.Port == remotePort {
		cfg.Port++
	}
	a := &NamespacedDevice{Device: &Device{name: cfg.Name, alias: aliasFor(cfg.Mark)}, gone: make(chan struct{}), stopWatching: make(chan struct{}),
		device: netip.AddrPortFrom(netip.IPv6Loopback(), uint16(cfg.Port))}
	if cfg.Port <= 0 || cfg.Port > 65535 || len(cfg.Mark) > maxMark {
		return nil, fmt.Errorf("wg: kernel device %s: invalid port (%d) or mark length (%d bytes)", cfg.Name, cfg.Port, len(cfg.Mark))
	}
	links, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("wg: netlink: %w", err)
	}
	a.links = links
	if err := a.createInterface(cfg); err != nil {
		err = fmt.Errorf("wg: kernel device %s: %w", cfg.Name, err)
		if made, none := a.findOwnLink(); none == nil {
			err = errors.Join(err, a.links.LinkDel(made))
		}
		return nil, errors.Join(err, a.closeHandles(), a.stopForwarding())
	}
	return a, nil
}

func (a *NamespacedDevice) createInterface(cfg Config) (err error) {
	err = inNewNamespace(func(home int) error {
		if a.conn, err = openCatchAllSocket(); err != nil {
			return err
		}
		links, err := netlink.NewHandle(unix.NETLINK_ROUTE)
		if err != nil {
			return err
		}
		defer links.Close()
		made, err := addLink(links, cfg.Name, a.alias)
		if err != nil {
			return err
		}
		if err := links.LinkSetNsFd(made, home); err != nil {
			return fmt.Errorf("move the interface out of the private namespace: %w", err) // the namespace's end removes it
		}
		return nil
	})
	if err != nil {
		return err
	}
	link, err := a.findOwnLink()
	if err != nil {
		return err
	}
	if a.filter, err = newFilter(a.links, link); err != nil {
		return err
	}
	if err := a.setKeyAndPort(cfg); err != nil {
		return err
	}
	if err := a.watchRemoval(link.Attrs().Index); err != nil {
		return err
	}
	if err := a.bringUp(link); err != nil {
		return err
	}
	return a.runSelfTest()
}

// The timeout for the device's first datagram, and the size of that datagram in bytes.
const (
	selfTestTimeout = 5 * time.Second
	initiationSize  = 148
)

// runSelfTest checks that the device sends a handshake initiation to a temporary peer.
func (a *NamespacedDevice) runSelfTest() error {
	peerKey, err := wgtypes.GeneratePrivateKey()
	if err != nil {
		return err
	}
	at, keepalive := virtualAddress(0), time.Second
	peer := wgtypes.PeerConfig{PublicKey: peerKey.PublicKey(), Endpoint: net.UDPAddrFromAddrPort(at), PersistentKeepaliveInterval: &keepalive}
	if err := a.Device.Configure([]wgtypes.PeerConfig{peer}); err != nil {
		return err
	}
	if err := a.conn.SetReadDeadline(time.Now().Add(selfTestTimeout)); err != nil {
		return err
	}
	b, oob := make([]byte, initiationSize+1), make([]byte, 128)
	n, m, _, _, err := a.conn.ReadMsgUDPAddrPort(b, oob)
	if err != nil {
		return fmt.Errorf("the device sends nothing: %w", err)
	}
	if to, ok := parseDestination(oob[:m]); !ok || to != at || n != initiationSize {
		return fmt.Errorf("the device sends %d bytes to %s instead of %d to %s", n, to, initiationSize, at)
	}
	err = a.Device.Configure([]wgtypes.PeerConfig{{PublicKey: peerKey.PublicKey(), Remove: true}})
	return errors.Join(err, a.conn.SetReadDeadline(time.Time{}))
}

// inNewNamespace calls f on a thread in a new network namespace. home is a descriptor of the
// original namespace, to which the thread returns afterwards.
func inNewNamespace(f func(home int) error) error {
	runtime.LockOSThread()
	home, err := unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		runtime.UnlockOSThread()
		return &fs.PathError{Op: "open", Path: "/proc/thread-self/ns/net", Err: err}
	}
	defer unix.Close(home)
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("make a network namespace: %w", err)
	}
	err = f(home)
	if back := unix.Setns(home, unix.CLONE_NEWNET); back != nil {
		// Keep the thread locked, so that no other goroutine runs in the wrong namespace.
		return errors.Join(err, fmt.Errorf("leave a network namespace: %w", back))
	}
	runtime.UnlockOSThread()
	return err
}

// remotePort is the port of every remote inside the private namespace.
const remotePort = 1

// openCatchAllSocket makes every IPv6 address local in the calling thread's namespace, and returns
// a socket that receives on all of them.
func openCatchAllSocket() (*net.UDPConn, error) {
	links, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}
	defer links.Close()
	lo, err := links.LinkByName("lo")
	if err == nil {
		err = links.LinkSetUp(lo)
	}
	if err == nil {
		err = links.RouteAdd(&netlink.Route{LinkIndex: lo.Attrs().Index, Type: unix.RTN_LOCAL, Table: unix.RT_TABLE_LOCAL,
			Dst: &net.IPNet{IP: net.IPv6zero, Mask: net.CIDRMask(0, 128)}})
	}
	if err != nil {
		return nil, fmt.Errorf("prepare a network namespace: %w", err)
	}
	var options error
	listen := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		err := raw.Control(func(fd uintptr) {
			options = errors.Join(
				unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1),
				unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_FREEBIND, 1),
				unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, socketBuffer),
				unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, socketBuffer))
		})
		return errors.Join(err, options)
	}}
	c, err := listen.ListenPacket(context.Background(), "udp6", netip.AddrPortFrom(netip.IPv6Unspecified(), remotePort).String())
	if err != nil {
		return nil, err
	}
	return c.(*net.UDPConn), nil
}

// socketBuffer is the size of the send and receive buffers in bytes, as in wireguard-go.
const socketBuffer = 7 << 20

// watchRemoval closes a.gone when the interface is removed.
func (a *NamespacedDevice) watchRemoval(index int) error {
	changes := make(chan netlink.LinkUpdate, 16)
	if err := netlink.LinkSubscribe(changes, a.stopWatching); err != nil {
		return fmt.Errorf("watch interfaces: %w", err)
	}
	a.watch.Go(func() {
		for c := range changes {
			if c.Header.Type == unix.RTM_DELLINK && int(c.Index) == index {
				break
			}
		}
		close(a.gone) // also when the subscription ends or fails
		for range changes {
		}
	})
	return nil
}

// Done returns a channel that is closed when the interface is removed or the device is closed.
func (a *NamespacedDevice) Done() <-chan struct{} { return a.gone }

// Deliver passes the device a datagram with the source from. It drops the datagram if the buffer is
// full, and does not retain b.
func (a *NamespacedDevice) Deliver(b []byte, from netip.AddrPort) {
	a.mu.Lock()
	at, ok := a.remotes.toVirtual(from)
	a.mu.Unlock()
	if !ok {
		return
	}
	// A failed write is ordinary packet loss. Done reports a removed interface.
	_, _, _ = a.conn.WriteMsgUDPAddrPort(b, unix.PktInfo6(&unix.Inet6Pktinfo{Addr: at.Addr().As16()}), a.device)
}

// Run passes the device's outgoing datagrams to send until ctx ends. send must not retain b.
func (a *NamespacedDevice) Run(ctx context.Context, send func(b []byte, to netip.AddrPort)) error {
	stop := context.AfterFunc(ctx, func() { _ = a.conn.SetReadDeadline(time.Unix(1, 0)) }) // fails only if closed
	defer stop()
	b, oob := make([]byte, 1<<16), make([]byte, 128)
	for {
		n, m, _, _, err := a.conn.ReadMsgUDPAddrPort(b, oob)
		switch {
		case ctx.Err() != nil || errors.Is(err, net.ErrClosed) || errors.Is(err, os.ErrDeadlineExceeded):
			return nil
		case err != nil:
			return fmt.Errorf("wg: read from %s: %w", a.name, err)
		}
		at, ok := parseDestination(oob[:m])
		if !ok {
			continue
		}
		a.mu.Lock()
		to, ok := a.remotes.toReal(at, isSessionMessage(b[:n]))
		a.mu.Unlock()
		if ok {
			send(b[:n], to)
		}
	}
}

// parseDestination returns the destination in a datagram's control message.
func parseDestination(oob []byte) (netip.AddrPort, bool) {
	h, data, _, err := unix.ParseOneSocketControlMessage(oob)
	if err != nil || h.Level != unix.IPPROTO_IPV6 || h.Type != unix.IPV6_PKTINFO || len(data) < 16 {
		return netip.AddrPort{}, false
	}
	return netip.AddrPortFrom(netip.AddrFrom16([16]byte(data[:16])), remotePort), true
}

// isSessionMessage reports whether the outgoing datagram b is for a known peer. Unknown remotes
// only get cookie replies (type 3).
func isSessionMessage(b []byte) bool { return len(b) > 0 && b[0] != 3 }

// Configure implements [wg.Device].
func (a *NamespacedDevice) Configure(changes []wgtypes.PeerConfig) error {
	out := make([]wgtypes.PeerConfig, len(changes))
	a.mu.Lock()
	for i, c := range changes {
		out[i] = c
		if c.Endpoint == nil {
			continue
		}
		real := c.Endpoint.AddrPort()
		out[i].Endpoint = nil // without a mapping, wait for the peer to make contact
		if at, ok := a.remotes.toVirtual(netip.AddrPortFrom(real.Addr().Unmap(), real.Port())); ok {
			out[i].Endpoint = net.UDPAddrFromAddrPort(at)
		}
	}
	a.mu.Unlock()
	return a.Device.Configure(out)
}

// Peers implements [wg.Device].
func (a *NamespacedDevice) Peers() ([]wg.Status, error) {
	peers, err := a.Device.Peers()
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, p := range peers {
		peers[i].Endpoint = a.remotes.lookupReal(p.Endpoint)
	}
	return peers, err
}

// Close removes the interface and stops Run. The device must not be used afterwards.
func (a *NamespacedDevice) Close() error { return errors.Join(a.Device.Close(), a.stopForwarding()) }

func (a *NamespacedDevice) stopForwarding() (err error) {
	if a.conn != nil {
		err = a.conn.Close()
	}
	close(a.stopWatching)
	a.watch.Wait()
	return err
}

// Own replaces the addresses to which peers may send, at most 16. Initially there are none.
func (a *NamespacedDevice) Own(addrs []netip.Addr) error { return a.filter.setAllowed(addrs) }

// Sweep removes the interfaces with the given mark that a killed process has left behind, and
// returns their names. That process must no longer be running.
func Sweep(mark string) (names []string, err error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("wg: list interfaces: %w", err)
	}
	for _, l := range links {
		if !isWireGuardWithAlias(l, aliasFor(mark)) {
			continue
		}
		if gone := netlink.LinkDel(l); gone != nil {
			err = errors.Join(err, fmt.Errorf("wg: remove %s: %w", l.Attrs().Name, gone))
			continue
		}
		names = append(names, l.Attrs().Name)
	}
	return names, err
}
