package nodemesh

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/meshpeers"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg"
	"github.com/formthefog/formation/wg/embedded"
	"github.com/formthefog/formation/wg/kernel"
	"github.com/formthefog/formation/wg/link"
	"github.com/formthefog/formation/wg/splitdns"
)

// meshMTU fits every path that QUIC works on, including WireGuard's overhead (docs/reference/wire.md).
const meshMTU = 1280

// The least pause between applying two views, and how often the host's routes are checked.
const (
	meshSyncPause      = time.Second
	routeCheckInterval = 30 * time.Second
)

// hostDevice is the host's own WireGuard interface on the mesh.
type hostDevice struct {
	wg.Device
	kind         string
	name         string
	setAddresses func([]netip.Addr) error    // sets the addresses that peers may send to
	serve        func(context.Context) error // runs the device's background work
	ended        <-chan struct{}             // closed when the interface is gone
	close        func()
	mesh         *wg.Mesh
	// deliver is [carrier.Station.Deliver]. It is nil if the device uses the carrier's Bind.
	deliver func(b []byte, from netip.AddrPort)
}

// OpenDevice opens the host's device as --mesh asks. With auto, a node that may not create an
// interface has none; its guests are still on the mesh.
func (m *Mesh) OpenDevice() error {
	resolver, err := splitdns.New(splitdns.Config{State: filepath.Join(m.cfg.Settings.Data, "splitdns.json")})
	if err != nil {
		return err
	}
	// An earlier run that was killed may have left its resolver settings.
	if err := resolver.Undo(context.Background()); err != nil {
		m.cfg.Logger.Warn("cannot remove the resolver settings of an earlier run of formd", "err", err)
	}
	m.removeStaleInterfaces()
	if m.cfg.Settings.Mesh == config.Off {
		m.disabledReason = "--mesh off: this host has no mesh interface of its own"
		return nil
	}
	m.requested = true
	dev, err := m.chooseDevice()
	switch {
	case err == nil:
	case m.cfg.Settings.Mesh == "auto" && isInterfaceDenied(err):
		m.disabledReason = fmt.Sprintf("this host has no mesh interface of its own: %v", err)
		m.cfg.Logger.Info(m.disabledReason)
		return nil
	case isInterfaceDenied(err):
		return api.Problemf(api.ExitNotAllowed, "--mesh %s: %v", m.cfg.Settings.Mesh, err).
			WithHint("run formd as root, give it CAP_NET_ADMIN (setcap cap_net_admin+ep; --mesh kernel needs CAP_SYS_ADMIN too), or use --mesh auto")
	case isKernelUnsupported(err):
		return api.Problemf(api.ExitFailed, "--mesh %s: %v", m.cfg.Settings.Mesh, err).
			WithHint("run modprobe wireguard to see why, or use --mesh auto or --mesh userspace")
	default:
		return err
	}
	if dev.mesh, err = wg.New(wg.Config{Device: dev, Space: m.space, Log: m.log}); err != nil {
		dev.close()
		return err
	}
	if m.names, err = newMeshNames(m.cfg.Identity.Full().Zone, m.space, dev.name, m.address6, resolver, m.log); err != nil {
		dev.close()
		return err
	}
	m.host = dev
	return nil
}

// chooseDevice opens the kind of device that --mesh names. auto prefers the kernel's.
func (m *Mesh) chooseDevice() (*hostDevice, error) {
	if m.cfg.Settings.Mesh == "userspace" {
		return m.openUserspaceDevice()
	}
	dev, err := m.openKernelDevice()
	if err == nil || m.cfg.Settings.Mesh == "kernel" {
		return dev, err
	}
	m.cfg.Logger.Info("mesh: using userspace WireGuard instead of the kernel's", "err", err)
	return m.openUserspaceDevice()
}

// isInterfaceDenied reports whether err means that this process may not create an interface.
func isInterfaceDenied(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODEV)
}

// openUserspaceDevice runs wireguard-go in this process, over a TUN interface.
func (m *Mesh) openUserspaceDevice() (*hostDevice, error) {
	// Open the device first, because the error of tun.CreateTUN does not name what is missing.
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: "/dev/net/tun", Err: err}
	}
	if err := unix.Close(fd); err != nil {
		return nil, err
	}
	name, err := freeInterfaceName()
	if err != nil {
		return nil, err
	}
	raw, err := tun.CreateTUN(name, meshMTU)
	if err != nil {
		return nil, fmt.Errorf("create interface %s: %w", name, err)
	}
	only := &embedded.DestinationFilter{Device: raw}
	dev, err := embedded.Open(embedded.Config{TUN: only, Bind: m.carrier.Bind(), Key: m.key, Log: m.log})
	if err != nil {
		return nil, err
	}
	return &hostDevice{Device: dev, kind: "wireguard-go", name: name, setAddresses: func(a []netip.Addr) error { only.Set(a); return nil },
		serve: dev.Serve, ended: dev.Done(), close: dev.Close}, nil
}

// maxInterfaces is how many interface names are tried.
const maxInterfaces = 64

// freeInterfaceName returns the first unused name of form0, form1, …. A device in another network
// namespace also uses a name if its control socket is in the same folder.
func freeInterfaceName() (string, error) {
	for i := range maxInterfaces {
		name := fmt.Sprintf("form%d", i)
		if _, err := net.InterfaceByName(name); err == nil {
			continue
		}
		if c, err := net.Dial("unix", filepath.Join(embedded.ControlDir, name+".sock")); err == nil {
			c.Close()
			continue
		}
		return name, nil
	}
	return "", fmt.Errorf("the interface names form0 to form%d are all in use", maxInterfaces-1)
}

// PublishedIdentity returns the mesh key and the IPv4 address for the node record.
func (m *Mesh) PublishedIdentity() (key stmt.Key, address netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.host == nil || m.interfaceRemoved {
		return stmt.Key{}, netip.Addr{}
	}
	return stmt.Key(m.key.PublicKey()), m.address4
}

// runDevice keeps the host's device in line with the state until ctx ends, and then closes it. It
// calls changed when the node record must be published again.
func (m *Mesh) runDevice(ctx context.Context, views <-chan *crdt.View, self stmt.Key, dead func() map[stmt.Key]time.Duration, changed func()) error {
	if m.host == nil {
		return nil
	}
	defer m.host.close()
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return m.host.mesh.Run(ctx) })
	g.Go(func() error {
		if err := m.host.serve(ctx); err != nil {
			m.log.Warn("mesh: the device has stopped", "interface", m.host.name, "err", err)
		}
		return nil
	})
	g.Go(func() error { return m.followViews(ctx, views, self, changed) })
	g.Go(func() error { return m.names.run(ctx, dead) })
	return g.Wait()
}

func (m *Mesh) followViews(ctx context.Context, views <-chan *crdt.View, self stmt.Key, changed func()) error {
	routes := time.NewTicker(routeCheckInterval)
	defer routes.Stop()
	next, pauseOver := views, (<-chan time.Time)(nil)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.host.ended:
			m.mu.Lock()
			m.interfaceRemoved, m.device = true, wg.Key{}
			m.updateCarrier()
			m.mu.Unlock()
			m.log.Warn("the mesh interface was removed; restart formd to put this host back on the mesh", "interface", m.host.name)
			changed()
			<-ctx.Done()
			return nil
		case v, ok := <-next:
			if !ok {
				return nil
			}
			m.applyView(v, self, changed)
			next, pauseOver = nil, time.After(meshSyncPause)
		case <-pauseOver:
			next, pauseOver = views, nil
		case <-routes.C:
			m.configureLink()
		}
	}
}

// applyView updates the device's peers, the carrier's hosts and the interface from a view.
func (m *Mesh) applyView(v *crdt.View, self stmt.Key, changed func()) {
	had := m.address4
	n, published := v.Node(self)
	if published && !had.IsValid() {
		had = n.Address4 // from an earlier run
	}
	book := meshpeers.NewAddressBook(v, m.space)
	address4 := book.ChooseAddress4(self, had)
	peers := book.Peers(reach.OfNode(v, self))
	m.mu.Lock()
	moved := !m.sawFirstView || address4 != m.address4
	m.sawFirstView, m.address4, m.peers = true, address4, peers
	m.mu.Unlock()
	m.setDevice(m.key.PublicKey(), meshpeers.Hosts(peers))
	if err := m.host.mesh.Set(meshpeers.WireGuardPeers(peers)); err != nil {
		m.log.Warn("some mesh peers are left out", "err", err)
	}
	m.names.setBook(book, scopeOwner(n), peers)
	m.configureLink()
	if moved {
		changed()
	}
}

// configureLink sets the interface's addresses and routes.
func (m *Mesh) configureLink() {
	m.mu.Lock()
	c := link.Config{Name: m.host.name, MTU: meshMTU, Addresses: []netip.Addr{m.address6}, Prefixes: m.addressPrefixes(), Host: true, NoIPv6: func() {
		m.noIPv6.Do(func() {
			m.log.Warn("IPv6 is disabled on this host, so its mesh interface has only IPv4",
				"interface", m.host.name, "hint", "enable it with sysctl net.ipv6.conf.all.disable_ipv6=0")
		})
	}}
	if m.address4.IsValid() {
		c.Addresses = append(c.Addresses, m.address4)
	}
	for _, p := range m.peers {
		c.Peers = append(c.Peers, p.Address6)
		if p.Address4.IsValid() {
			c.Peers = append(c.Peers, p.Address4)
		}
	}
	sawView := m.sawFirstView
	m.mu.Unlock()
	if !sawView {
		return
	}
	own := slices.Clip(c.Addresses)
	c.Addresses = append(own, m.names.extraAddresses()...)
	overlaps, err := link.Set(c)
	if err == nil && m.names.chooseLocalAddress(overlaps) {
		c.Addresses = append(own, m.names.extraAddresses()...)
		overlaps, err = link.Set(c)
	}
	err = errors.Join(err, m.host.setAddresses(own))
	m.mu.Lock()
	before := m.linkErr
	fresh := !slices.Equal(m.overlaps, overlaps)
	m.overlaps, m.linkErr = overlaps, err
	m.mu.Unlock()
	if err != nil && (before == nil || before.Error() != err.Error()) {
		m.log.Warn("cannot configure the mesh interface", "err", err)
	}
	if fresh && len(overlaps) > 0 {
		m.log.Warn("this host already routes some mesh addresses elsewhere, so it cannot reach peers at those addresses", "prefixes", overlaps)
	}
}

func (m *Mesh) addressPrefixes() []netip.Prefix {
	return []netip.Prefix{m.space.Prefix6(), m.space.Prefix4()}
}

// kernelStation names the host's own station. No guest's name contains a space.
const kernelStation = "this machine"

// openKernelDevice opens a kernel WireGuard device. It cannot share the socket with QUIC, so it is
// a station behind the port, like a guest.
func (m *Mesh) openKernelDevice() (*hostDevice, error) {
	name, err := freeInterfaceName()
	if err != nil {
		return nil, err
	}
	// The device has the public port in its own network namespace, so wg shows that port.
	dev, err := kernel.OpenNamespaced(kernel.Config{Name: name, Key: m.key, Port: int(m.socket.Port()), Mark: m.meshMark()})
	if err != nil {
		return nil, err
	}
	return &hostDevice{
		Device: dev, kind: "the kernel's WireGuard", name: name, setAddresses: dev.Own, ended: dev.Done(), deliver: dev.Deliver,
		serve: func(ctx context.Context) error {
			return dev.Run(ctx, func(b []byte, to netip.AddrPort) { m.carrier.Send(kernelStation, b, to) })
		},
		close: func() {
			if err := dev.Close(); err != nil {
				m.log.Warn("mesh: cannot close the interface", "interface", name, "err", err)
			}
		},
	}, nil
}

// meshMark returns the mark by which this node recognises its own interfaces.
func (m *Mesh) meshMark() string { return m.cfg.Identity.NodeKey().String() }

// removeStaleInterfaces removes the kernel interfaces that a killed earlier run left behind.
func (m *Mesh) removeStaleInterfaces() {
	names, err := kernel.Sweep(m.meshMark())
	for _, name := range names {
		m.cfg.Logger.Info("mesh: removed the interface of an earlier run", "interface", name)
	}
	if err != nil {
		m.cfg.Logger.Warn("mesh: cannot remove the interfaces of an earlier run", "err", err)
	}
}

func isKernelUnsupported(err error) bool {
	return errors.Is(err, kernel.ErrUnsupported) || errors.Is(err, kernel.ErrNoFilter)
}
