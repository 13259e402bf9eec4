package nodemesh

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/p2p"
)

// freePortTries is how many random UDP ports are tried until the same TCP port is free too.
const freePortTries = 16

// choosePort opens the UDP port that WireGuard and QUIC share, and the p2p node. Without configured
// addresses it uses the first free port from the default upwards.
func (m *Mesh) choosePort(c p2p.Config) error {
	if len(c.Listen) > 0 {
		return m.openConfiguredPorts(c)
	}
	var err error
	var taken *p2p.ListenError
	for port := config.DefaultPort; port < config.DefaultPort+serving.PortTries; port++ {
		udp := port
		if m.cfg.Settings.MeshPort != 0 {
			udp = m.cfg.Settings.MeshPort
		}
		c.Listen = []string{fmt.Sprintf("/ip4/0.0.0.0/tcp/%d", port), fmt.Sprintf("/ip4/0.0.0.0/udp/%d/quic-v1", udp)}
		if hasIPv6() {
			c.Listen = append(c.Listen, fmt.Sprintf("/ip6/::/tcp/%d", port), fmt.Sprintf("/ip6/::/udp/%d/quic-v1", udp))
		}
		err = m.openShared(c, sharedPort{at: netip.IPv4Unspecified(), port: uint16(udp), index: 1})
		if !errors.As(err, &taken) || m.cfg.Settings.MeshPort != 0 && strings.Contains(taken.Addr, "/udp/") {
			if err == nil && port != config.DefaultPort {
				m.cfg.Warn(fmt.Sprintf("port %d is in use, so formd listens on %d; use --listen to choose another port", config.DefaultPort, port))
			}
			return err
		}
	}
	return err
}

// hasIPv6 is false if the host has turned IPv6 off. Loopback counts, because other addresses may come later.
func hasIPv6() bool {
	all, err := net.InterfaceAddrs()
	return err == nil && slices.ContainsFunc(all, func(a net.Addr) bool { return strings.Contains(a.String(), ":") })
}

// openConfiguredPorts opens the addresses of --listen. The first UDP port is the shared one.
func (m *Mesh) openConfiguredPorts(c p2p.Config) error {
	s, quics := findSharedPort(c.Listen, m.cfg.Settings.MeshPort)
	if quics > 1 {
		m.cfg.Warn(fmt.Sprintf("the mesh uses only the port of %s; the other QUIC addresses carry no mesh traffic", c.Listen[s.index]))
	}
	listed := c.Listen
	for try := 1; ; try++ {
		c.Listen = listed
		err := m.openShared(c, s)
		var taken *p2p.ListenError
		if err == nil || s.port != 0 || try == freePortTries || !errors.As(err, &taken) || slices.Contains(listed, taken.Addr) {
			return err
		}
	}
}

// sharedPort is the UDP port that WireGuard and QUIC share.
type sharedPort struct {
	at    netip.Addr
	port  uint16 // 0 means any; TCP on this address then gets the same port
	index int    // of its multiaddr; -1 if there is no QUIC address
}

// findSharedPort chooses the port from validated multiaddrs, and counts the QUIC addresses.
func findSharedPort(listen []string, meshPort int) (s sharedPort, quics int) {
	s = sharedPort{index: -1, port: uint16(meshPort)}
	for i, l := range listen {
		at, port, quic := parseListenAddr(l)
		if i == 0 {
			s.at = at
		}
		isSameSocket := quics > 0 && at.IsUnspecified() && s.at.IsUnspecified() && port != 0 && port == int(s.port) // it has both families
		if !quic || isSameSocket {
			continue
		}
		if quics++; quics == 1 {
			s = sharedPort{at: at, port: uint16(port), index: i}
			if port == 0 {
				s.port = uint16(meshPort)
			}
		}
	}
	return s, quics
}

// parseListenAddr splits a validated multiaddr of --listen.
func parseListenAddr(l string) (at netip.Addr, port int, quic bool) {
	parts := strings.Split(l, "/") // "", ip4, ADDRESS, tcp, PORT
	at, err := netip.ParseAddr(parts[2])
	if err == nil {
		port, err = strconv.Atoi(parts[4])
	}
	if err != nil {
		panic("listen address was not validated: " + l)
	}
	return at, port, parts[3] == "udp"
}

// fillInPort returns listen with port 0 replaced by the port that the socket got.
func (s sharedPort) fillInPort(listen []string, port uint16) []string {
	out := slices.Clone(listen)
	for i, l := range out {
		at, p, quic := parseListenAddr(l)
		if p == 0 && at == s.at && (i == s.index || !quic && s.index >= 0) {
			parts := strings.Split(l, "/")
			parts[4] = strconv.Itoa(int(port))
			out[i] = strings.Join(parts, "/")
		}
	}
	return out
}

func ipFamily(a netip.Addr) string {
	if a.Is4() {
		return "ip4"
	}
	return "ip6"
}

// openShared opens the UDP socket, and a p2p node whose QUIC transport shares it.
func (m *Mesh) openShared(c p2p.Config, s sharedPort) error {
	socket, err := m.cfg.ListenUDP(s.port, s.at)
	if err != nil {
		return &p2p.ListenError{Addr: fmt.Sprintf("/%s/%s/udp/%d", ipFamily(s.at), s.at, s.port), Err: err}
	}
	c.Listen, c.ListenUDP = s.fillInPort(c.Listen, socket.Port()), socket.ListenUDP
	node, err := p2p.New(c)
	if err != nil {
		return errors.Join(err, socket.Close())
	}
	m.node, m.socket = node, socket
	return nil
}
