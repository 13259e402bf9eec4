package guestnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/adapters/gonet"
	"gvisor.dev/gvisor/pkg/tcpip/network/ipv4"

	"github.com/formthefog/formation/p2p/panics"
)

// maxUDP is the largest UDP payload over IPv4.
const maxUDP = 1<<16 - 1 - 20 - 8

// DialUDP opens a flow to a port of the guest.
func (n *Network) DialUDP(port int) (net.Conn, error) {
	if port < 1 || port > 65535 {
		return nil, fmt.Errorf("port %d: want 1 to 65535", port)
	}
	to := tcpip.FullAddress{NIC: nicID, Addr: tcpip.AddrFrom4(guestAddress.As4()), Port: uint16(port)}
	c, err := gonet.DialUDP(n.stack, nil, &to, ipv4.ProtocolNumber)
	if err != nil {
		return nil, fmt.Errorf("guest port %d/udp: %w", port, err)
	}
	return n.forward.shapeDatagrams(c), nil
}

// datagramIdle ends a silent UDP flow into the guest, whose client may have disappeared.
const datagramIdle = 5 * time.Minute

// RelayDatagrams copies datagrams between a UDP flow and a stream, where each has a two-byte length
// prefix. It closes both when either ends.
func RelayDatagrams(stream, flow net.Conn) {
	var both sync.WaitGroup
	move := func(next func() error) {
		defer panics.Contain(panics.Packet, nil)
		defer flow.Close()
		defer stream.Close()
		for next() == nil {
		}
	}
	in, out := make([]byte, 1<<16), make([]byte, 2+maxUDP)
	if flow.SetReadDeadline(time.Now().Add(datagramIdle)) != nil {
		flow.Close() // it has ended
	}
	both.Go(func() {
		move(func() error {
			if _, err := io.ReadFull(stream, in[:2]); err != nil {
				return err
			}
			n := binary.BigEndian.Uint16(in)
			if _, err := io.ReadFull(stream, in[:n]); err != nil {
				return err
			}
			if n > maxUDP {
				return errors.New("the datagram is too long")
			}
			if _, err := flow.Write(in[:n]); errors.Is(err, net.ErrClosed) {
				return err // any other error only loses this datagram
			}
			return flow.SetReadDeadline(time.Now().Add(datagramIdle))
		})
	})
	both.Go(func() {
		move(func() error {
			n, err := flow.Read(out[2:])
			if err != nil {
				return err
			}
			binary.BigEndian.PutUint16(out, uint16(n))
			_, err = stream.Write(out[:2+n])
			return err
		})
	})
	both.Wait()
}
