package guestnet

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/mdlayher/packet"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/formthefog/formation/fogvm/guestwire/bridgelease"
)

const dhcpTimeout = 20 * time.Second

const dhcpServer, dhcpClient = 67, 68

const maxDHCPPacket = 64 << 10

// dhcpFrames passes packets to the guest's DHCP client port, and packets from the guest to a DHCP
// server port. The port therefore identifies the sender, even if the guest forges an answer.
var dhcpFrames = []bpf.Instruction{
	bpf.LoadAbsolute{Off: 9, Size: 1}, // the protocol of an IPv4 packet
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: unix.IPPROTO_UDP, SkipTrue: 9},
	bpf.LoadMemShift{Off: 0},
	bpf.LoadExtension{Num: bpf.ExtType},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: unix.PACKET_OUTGOING, SkipTrue: 3},
	bpf.LoadIndirect{Off: 2, Size: 2},
	bpf.JumpIf{Cond: bpf.JumpEqual, Val: dhcpServer, SkipTrue: 3},
	bpf.RetConstant{Val: 0},
	bpf.LoadIndirect{Off: 2, Size: 2},
	bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: dhcpClient, SkipTrue: 1},
	bpf.RetConstant{Val: 1 << 16},
	bpf.RetConstant{Val: 0},
}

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

// LeaseWatch learns the guest's address by watching DHCP on the tap device, because the guest's own
// report cannot be trusted. It allows the guest to send from that address only.
type LeaseWatch struct {
	card  *Card
	conn  net.Conn
	allow func(netip.Addr) error
	mac   net.HardwareAddr
	// onChange receives each new address, or the reason why there is none.
	onChange func(address netip.Prefix, problem string)

	address netip.Prefix
	problem string
	asked   bool // the guest's request is still unanswered
}

// WatchLease follows the packets of CaptureDHCP, which it takes over. allow is AllowAddress, perhaps in
// another process. Run must follow.
func (c *Card) WatchLease(packets *os.File, allow func(netip.Addr) error, onChange func(netip.Prefix, string)) (*LeaseWatch, error) {
	defer packets.Close()
	mac, err := net.ParseMAC(c.GuestMAC())
	if err != nil {
		return nil, err
	}
	conn, err := net.FileConn(packets)
	if err != nil {
		return nil, err
	}
	return &LeaseWatch{card: c, conn: conn, mac: mac, allow: allow, onChange: onChange}, nil
}

// Run follows the lease until ctx ends or the card disappears.
func (w *LeaseWatch) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() { w.conn.Close() })
	defer stop()
	defer w.conn.Close()
	buf := make([]byte, maxDHCPPacket)
	for {
		n, err := w.conn.Read(buf)
		switch {
		case err == nil:
			err = w.handlePacket(buf[:n])
		case errors.Is(err, os.ErrDeadlineExceeded):
			err = w.handleTimeout()
		}
		if ctx.Err() != nil || errors.Is(err, io.EOF) { // the card disappears with QEMU
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// handlePacket handles one untrusted packet.
func (w *LeaseWatch) handlePacket(frame []byte) error {
	payload, err := bridgelease.DHCPPayload(frame)
	if err != nil {
		return nil
	}
	m, err := dhcpv4.FromBytes(payload)
	if err != nil || m.ClientHWAddr.String() != w.mac.String() {
		return nil
	}
	if header := int(frame[0]&15) * 4; binary.BigEndian.Uint16(frame[header+2:]) != dhcpClient {
		if w.asked || w.address.IsValid() {
			return nil
		}
		w.asked = true
		return w.conn.SetReadDeadline(time.Now().Add(dhcpTimeout))
	}
	switch m.MessageType() {
	case dhcpv4.MessageTypeNak:
		return w.setAddress(netip.Prefix{}, "the DHCP server on "+w.card.Bridge+" withdrew the guest's address")
	case dhcpv4.MessageTypeAck:
		lease, err := bridgelease.Read(m, w.card.Mesh)
		if err != nil {
			return w.setAddress(netip.Prefix{}, err.Error())
		}
		w.asked = false
		return errors.Join(w.setAddress(lease.Address, ""), w.conn.SetReadDeadline(time.Now().Add(lease.For)))
	}
	return nil
}

// handleTimeout withdraws the address: no server answered, or the guest did not renew its lease.
func (w *LeaseWatch) handleTimeout() error {
	w.asked = false
	return errors.Join(w.conn.SetReadDeadline(time.Time{}),
		w.setAddress(netip.Prefix{}, fmt.Sprintf("no DHCP server answers on %s, so the guest has no address there", w.card.Bridge)))
}

func (w *LeaseWatch) setAddress(address netip.Prefix, problem string) error {
	if address != w.address {
		if err := w.allow(address.Addr()); err != nil {
			return err
		}
	}
	if address != w.address || problem != w.problem {
		w.onChange(address, problem)
	}
	w.address, w.problem = address, problem
	return nil
}
