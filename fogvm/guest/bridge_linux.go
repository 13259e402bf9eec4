package guest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
	"github.com/mdlayher/packet"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/bridgelease"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/wakeup"
)

// joinBridge keeps an address on the node's bridge until the application stops. It does nothing
// without a bridge card, and only logs a failure.
func (a *agent) joinBridge(cfg guestwire.Config) {
	defer panics.Contain(panics.Guest, nil)
	if behindGate {
		return
	}
	var mesh netip.Prefix
	if cfg.Mesh != nil {
		mesh = cfg.Mesh.Full().Prefix4
	}
	if err := KeepBridgeAddress(a.appCtx, bridgelease.Interface, mesh, a.log); err != nil {
		a.log.Error("bridge", "err", err)
	}
}

const bridgeRetryDelay = 15 * time.Second

// KeepBridgeAddress gets an address by DHCP on the named interface, and renews it until ctx ends.
// It uses only the address and prefix length: routes and name servers stay with the first card. It
// returns nil at once if the interface does not exist.
func KeepBridgeAddress(ctx context.Context, name string, mesh netip.Prefix, log *slog.Logger) error {
	card, err := netlink.LinkByName(name)
	if errors.As(err, new(netlink.LinkNotFoundError)) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("find %s: %w", name, err)
	}
	// Otherwise a router on the bridge could give the guest IPv6 routes.
	off := "/proc/sys/net/ipv6/conf/" + name + "/disable_ipv6"
	if err := os.WriteFile(off, []byte("1"), 0o644); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("disable IPv6 on %s: %w", name, err)
	}
	if err := netlink.LinkSetUp(card); err != nil {
		return fmt.Errorf("%s up: %w", name, err)
	}
	b := &bridgeAddress{card: card, mesh: mesh, log: log}
	for {
		pause := b.acquireOrRenew(ctx)
		if !wakeup.Sleep(ctx, pause) {
			return nil
		}
	}
}

type bridgeAddress struct {
	card netlink.Link
	mesh netip.Prefix
	log  *slog.Logger

	lease     *nclient4.Lease // nil: none
	current   bridgelease.Lease
	expiresAt time.Time
	lastError string // the last logged error
}

// acquireOrRenew runs one DHCP exchange, and returns the time until the next one.
func (b *bridgeAddress) acquireOrRenew(ctx context.Context) time.Duration {
	lease, err := b.requestLease(ctx)
	if ctx.Err() != nil {
		return 0
	}
	var got bridgelease.Lease
	if err == nil {
		got, err = bridgelease.Read(lease.ACK, b.mesh)
	}
	if err == nil {
		err = b.setAddress(got)
	}
	if err == nil {
		if b.lease == nil {
			b.log.Info("got an address on the bridge", "interface", b.card.Attrs().Name, "address", got.Address, "for", got.For)
		}
		b.lease, b.current, b.expiresAt, b.lastError = lease, got, time.Now().Add(got.For), ""
		return got.Renew
	}
	if text := err.Error(); text != b.lastError {
		b.log.Warn("got no address on the bridge; retrying", "err", err)
		b.lastError = text
	}
	left := time.Until(b.expiresAt)
	if b.lease == nil {
		return bridgeRetryDelay
	}
	if !errors.As(err, new(*nclient4.ErrNak)) && left > bridgelease.MinRenewal {
		return max(min(left/2, bridgeRetryDelay), bridgelease.MinRenewal)
	}
	// The lease is over, so another host may get the address.
	if err := b.removeAddress(); err != nil {
		b.log.Error("bridge", "err", err)
	}
	return 0
}

// requestLease uses a new client for each exchange, because an open client reads every packet.
func (b *bridgeAddress) requestLease(ctx context.Context) (*nclient4.Lease, error) {
	attrs := b.card.Attrs()
	raw, err := packet.Listen(&net.Interface{Index: attrs.Index, Name: attrs.Name, HardwareAddr: attrs.HardwareAddr}, packet.Datagram, unix.ETH_P_IP, nil)
	if err != nil {
		return nil, err
	}
	conn := nclient4.NewBroadcastUDPConn(dhcpOnly{raw}, &net.UDPAddr{Port: nclient4.ClientPort})
	client, err := nclient4.NewWithConn(conn, attrs.HardwareAddr, nclient4.WithTimeout(2*time.Second))
	if err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	defer client.Close()
	if b.lease != nil {
		return client.Renew(ctx, b.lease)
	}
	var named []dhcpv4.Modifier
	if host, err := os.Hostname(); err == nil && host != "" && host != "(none)" {
		named = append(named, dhcpv4.WithOption(dhcpv4.OptHostName(host)))
	}
	return client.Request(ctx, named...)
}

// setAddress assigns the address. The kernel removes it when the lease expires.
func (b *bridgeAddress) setAddress(l bridgelease.Lease) error {
	if b.lease != nil && b.current.Address != l.Address {
		if err := b.removeAddress(); err != nil {
			return err
		}
	}
	seconds := int(l.For / time.Second)
	addr := &netlink.Addr{IPNet: ipNet(l.Address), ValidLft: seconds, PreferedLft: seconds}
	if err := netlink.AddrReplace(b.card, addr); err != nil {
		return fmt.Errorf("set address %s: %w", l.Address, err)
	}
	return nil
}

func (b *bridgeAddress) removeAddress() error {
	b.lease = nil
	err := netlink.AddrDel(b.card, &netlink.Addr{IPNet: ipNet(b.current.Address)})
	if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
		return fmt.Errorf("remove address %s: %w", b.current.Address, err)
	}
	return nil
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// dhcpOnly drops packets without a DHCP message. The DHCP library trusts the length fields of a
// packet, so it must not see other packets.
type dhcpOnly struct{ net.PacketConn }

func (c dhcpOnly) ReadFrom(b []byte) (int, net.Addr, error) {
	for {
		n, from, err := c.PacketConn.ReadFrom(b)
		if err != nil {
			return n, from, err
		}
		if _, err := bridgelease.DHCPPayload(b[:n]); err == nil {
			return n, from, nil
		}
	}
}
