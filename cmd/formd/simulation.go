package main

import (
	"net"
	"net/netip"
	"os"
	"time"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/fogvm/vmhost"
	"github.com/formthefog/formation/p2p"
	"github.com/formthefog/formation/wg/carrier"
)

// simulation replaces the host's sockets, so that a test can run whole nodes in virtual time. It is zero
// in the program.
type simulation struct {
	tcp         p2p.TCP
	udp         conn.Bind
	socket      net.Listener // of the local API
	vms         *vmhost.Fake
	probeDisk   func() error
	callWebhook func(url string, body []byte) error
}

func (s simulation) listenTCP(address string) (net.Listener, error) {
	if s.tcp != nil {
		return s.tcp.Listen("tcp", address)
	}
	return net.Listen("tcp", address)
}

func (s simulation) listenUDP(port uint16, at netip.Addr) (*carrier.Socket, error) {
	if s.udp != nil {
		return carrier.ListenWith(s.udp, port)
	}
	return carrier.Listen(port, at)
}

func (s simulation) listenSocket(path string) (net.Listener, error) {
	if s.socket != nil {
		return s.socket, nil
	}
	return serving.ListenSocket(path)
}

// wallClock returns the host's clock. Tests and form sim make it wrong by the duration in FORMATION_SIM_CLOCK.
func wallClock() func() time.Time {
	offset, err := time.ParseDuration(os.Getenv("FORMATION_SIM_CLOCK"))
	if err != nil { // it is not set
		return time.Now
	}
	return func() time.Time { return time.Now().Add(offset) }
}
