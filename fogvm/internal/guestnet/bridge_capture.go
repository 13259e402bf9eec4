package guestnet

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/mdlayher/packet"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// CaptureDHCP returns a socket for WatchLease. It gets the card's DHCP packets, unread, until the card
// or the socket is closed. The capturing socket itself must stay in a privileged process, because it
// could send and receive on every interface of the host.
func (o *OpenCard) CaptureDHCP() (*os.File, error) {
	filter, err := bpf.Assemble(dhcpFrames)
	if err != nil {
		return nil, err
	}
	tap, err := net.InterfaceByName(o.tapName())
	if err != nil {
		return nil, err
	}
	from, err := packet.Listen(tap, packet.Datagram, unix.ETH_P_ALL, &packet.Config{Filter: filter})
	if err != nil {
		return nil, fmt.Errorf("watch DHCP on %s: %w", o.tapName(), err)
	}
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, errors.Join(os.NewSyscallError("socketpair", err), from.Close())
	}
	to, copied := os.NewFile(uintptr(fds[0]), "DHCP"), make(chan error, 1)
	go func() {
		defer to.Close()
		copied <- copyPackets(to, from)
	}()
	o.endCapture = func() (err error) {
		select {
		case err = <-copied: // it has ended by itself
		default:
		}
		to.Close()
		return errors.Join(err, from.Close())
	}
	return os.NewFile(uintptr(fds[1]), "DHCP"), nil
}

func copyPackets(to *os.File, from *packet.Conn) error {
	for buf := make([]byte, maxDHCPPacket); ; {
		n, _, err := from.ReadFrom(buf)
		if errors.Is(err, unix.ENETDOWN) { // the card disappears with QEMU
			return nil
		} else if err != nil {
			return fmt.Errorf("watch DHCP: %w", err)
		}
		if _, err := to.Write(buf[:n]); err != nil {
			return nil // the watch has ended
		}
	}
}

// AllowAddress lets the guest send from this IPv4 address only. A zero address allows none.
func (c *Card) AllowAddress(a netip.Addr) error {
	if a.IsValid() && !a.Is4() {
		return fmt.Errorf("%q is no IPv4 address", a)
	}
	return runNFT(c.addressRules(a))
}
