//go:build linux

// Package kernel controls the Linux kernel's WireGuard.
//
// Guarantees: [Open] creates an interface, or adopts one that it created earlier, with the sessions
// of its peers. It never touches another program's interface. A [Device] is configured by
// differences. [Device.Close] removes the interface. Only this process transports the datagrams of
// an [NamespacedDevice].
//
// Not guaranteed: that the interface keeps existing. Any privileged process can remove it, and
// every call then fails. A device needs its own UDP port, and cannot share a socket with QUIC.
package kernel

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/formthefog/formation/wg"
)

// ErrUnsupported means that the kernel has no WireGuard, built in or as a module.
var ErrUnsupported = errors.New("the kernel has no WireGuard")

// Config configures a device.
type Config struct {
	Name string // of the interface
	Key  wg.Key // private
	Port int    // UDP; 0: any
	// Mark identifies the creator's interfaces later. It has at most 240 bytes. All callers with an
	// empty Mark count as one creator.
	Mark string
}

// aliasPrefix starts the alias of every interface that this package creates; other versions match
// on it. The kernel limits an alias to 255 bytes.
const (
	aliasPrefix = "formation mesh"
	maxMark     = 255 - len(aliasPrefix) - 1
)

func aliasFor(mark string) string {
	if mark == "" {
		return aliasPrefix
	}
	return aliasPrefix + " " + mark
}

// Device implements [wg.Device]. It works in the network namespace in which it was opened,
// whichever thread calls it. It is safe for concurrent use.
type Device struct {
	name  string
	alias string
	links *netlink.Handle
	ctrl  controlClient
}

// controlClient is the part of *wgctrl.Client that configures devices by name.
type controlClient interface {
	Device(name string) (*wgtypes.Device, error)
	ConfigureDevice(name string, cfg wgtypes.Config) error
	Close() error
}

// Open creates the interface and brings it up. A new device has no peers. The error is
// [ErrUnsupported] if the kernel has no WireGuard.
func Open(cfg Config) (*Device, error) {
	links, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("wg: netlink: %w", err)
	}
	d := &Device{name: cfg.Name, alias: aliasFor(cfg.Mark), links: links}
	made, err := d.setUpLink(cfg)
	if err == nil {
		return d, nil
	}
	if made != nil {
		err = errors.Join(err, d.links.LinkDel(made))
	}
	return nil, errors.Join(fmt.Errorf("wg: kernel device %s: %w", cfg.Name, err), d.closeHandles())
}

// setUpLink returns the interface once it exists, even together with an error.
func (d *Device) setUpLink(cfg Config) (netlink.Link, error) {
	link, err := d.ensureLink()
	if err != nil {
		return nil, err
	}
	if err := d.setKeyAndPort(cfg); err != nil {
		return link, err
	}
	return link, d.bringUp(link)
}

func (d *Device) setKeyAndPort(cfg Config) error {
	// wgctrl looks for the kernel's WireGuard only once, and the interface has loaded it by now.
	client, err := wgctrl.New()
	if err != nil {
		return err
	}
	d.ctrl = client
	if err := d.ctrl.ConfigureDevice(cfg.Name, wgtypes.Config{PrivateKey: &cfg.Key, ListenPort: &cfg.Port}); err != nil {
		return fmt.Errorf("set key and port: %w", err)
	}
	return nil
}

func (d *Device) bringUp(link netlink.Link) error {
	if err := d.links.LinkSetUp(link); err != nil {
		return fmt.Errorf("bring up: %w", err) // fails here if the port is in use
	}
	return nil
}

// ensureLink creates the interface, or finds the one that this package created earlier.
func (d *Device) ensureLink() (netlink.Link, error) {
	link, err := addLink(d.links, d.name, d.alias)
	if errors.Is(err, unix.EEXIST) {
		return d.findOwnLink()
	}
	return link, err
}

func addLink(links *netlink.Handle, name, alias string) (netlink.Link, error) {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = name
	link := &netlink.Wireguard{LinkAttrs: attrs}
	err := links.LinkAdd(link)
	switch {
	case errors.Is(err, unix.EOPNOTSUPP):
		return nil, ErrUnsupported
	case err != nil:
		return nil, fmt.Errorf("create interface: %w", err)
	}
	// The kernel ignores the alias when it creates an interface.
	if err := links.LinkSetAlias(link, alias); err != nil {
		return nil, errors.Join(fmt.Errorf("mark interface: %w", err), links.LinkDel(link))
	}
	return link, nil
}

func (d *Device) findOwnLink() (netlink.Link, error) {
	old, err := d.links.LinkByName(d.name)
	if err != nil {
		return nil, err
	}
	if !isWireGuardWithAlias(old, d.alias) {
		return nil, fmt.Errorf("another program has created an interface of that name: %w", unix.EEXIST)
	}
	return old, nil
}

func isWireGuardWithAlias(l netlink.Link, alias string) bool {
	return l.Type() == (&netlink.Wireguard{}).Type() && l.Attrs().Alias == alias
}

// Name returns the name of the interface.
func (d *Device) Name() string { return d.name }

// Port returns the UDP port on which the device listens.
func (d *Device) Port() (int, error) {
	dev, err := d.ctrl.Device(d.name)
	if err != nil {
		return 0, fmt.Errorf("wg: read %s: %w", d.name, err)
	}
	return dev.ListenPort, nil
}

// Configure implements [wg.Device].
func (d *Device) Configure(changes []wgtypes.PeerConfig) error {
	return d.applyConfig(wgtypes.Config{Peers: changes})
}

// SetKey changes the device's private key. All sessions end, and restart with the next datagram. A
// peer is unreachable until it learns the new public key.
func (d *Device) SetKey(key wg.Key) error { return d.applyConfig(wgtypes.Config{PrivateKey: &key}) }

func (d *Device) applyConfig(c wgtypes.Config) error {
	if err := d.ctrl.ConfigureDevice(d.name, c); err != nil {
		return fmt.Errorf("wg: configure %s: %w", d.name, err)
	}
	return nil
}

// Peers implements [wg.Device].
func (d *Device) Peers() ([]wg.Status, error) {
	dev, err := d.ctrl.Device(d.name)
	if err != nil {
		return nil, fmt.Errorf("wg: read %s: %w", d.name, err)
	}
	peers := make([]wg.Status, len(dev.Peers))
	for i, p := range dev.Peers {
		peers[i] = toStatus(p)
	}
	return peers, nil
}

func toStatus(p wgtypes.Peer) wg.Status {
	s := wg.Status{Handshake: p.LastHandshakeTime, Received: p.ReceiveBytes, Sent: p.TransmitBytes}
	s.Key, s.Keepalive = p.PublicKey, p.PersistentKeepaliveInterval
	if p.Endpoint != nil {
		at := p.Endpoint.AddrPort()
		s.Endpoint = netip.AddrPortFrom(at.Addr().Unmap(), at.Port())
	}
	for _, n := range p.AllowedIPs {
		ones, bits := n.Mask.Size()
		if a, ok := netip.AddrFromSlice(n.IP); ok && ones == bits {
			s.Addresses = append(s.Addresses, a.Unmap())
		}
	}
	slices.SortFunc(s.Addresses, netip.Addr.Compare)
	return s
}

// Close removes the interface. The Device must not be used afterwards.
func (d *Device) Close() error {
	link, err := d.findOwnLink()
	if err == nil {
		err = d.links.LinkDel(link)
	}
	if errors.As(err, &netlink.LinkNotFoundError{}) || errors.Is(err, unix.ENODEV) {
		err = nil // already removed
	}
	if err = errors.Join(err, d.closeHandles()); err != nil {
		return fmt.Errorf("wg: remove %s: %w", d.name, err)
	}
	return nil
}

func (d *Device) closeHandles() error {
	d.links.Close()
	if d.ctrl == nil {
		return nil
	}
	return d.ctrl.Close()
}
