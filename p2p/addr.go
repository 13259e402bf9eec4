package p2p

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/libp2p/go-libp2p/core/host"
	ma "github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"
)

// ipPort returns the IP and port of a TCP or QUIC listen address. ok is false for other kinds.
func ipPort(a ma.Multiaddr) (ip netip.Addr, port int, ok bool) {
	if len(a) != 2 && len(a) != 3 {
		return ip, 0, false
	}
	switch a[0].Protocol().Code {
	case ma.P_IP4, ma.P_IP6:
	default:
		return ip, 0, false
	}
	tcp := len(a) == 2 && a[1].Protocol().Code == ma.P_TCP
	quic := len(a) == 3 && a[1].Protocol().Code == ma.P_UDP && a[2].Protocol().Code == ma.P_QUIC_V1
	if !tcp && !quic {
		return ip, 0, false
	}
	ip, err := netip.ParseAddr(a[0].Value())
	if err != nil {
		return ip, 0, false
	}
	port, err = strconv.Atoi(a[1].Value())
	return ip, port, err == nil
}

func withPort(a ma.Multiaddr, port int) (ma.Multiaddr, error) {
	c, err := ma.NewComponent(a[1].Protocol().Name, strconv.Itoa(port))
	if err != nil {
		return nil, fmt.Errorf("p2p: port %d: %w", port, err)
	}
	return slices.Concat(a[:1], c.Multiaddr(), a[2:]), nil
}

// listenOnAll binds the addresses one by one, so that an error names its address. Addresses with
// port 0 and the same IP share one free port for TCP and QUIC.
func listenOnAll(h host.Host, addrs []ma.Multiaddr) error {
	const attempts = 16 // a free TCP port may be in use for UDP
	for try := 1; ; try++ {
		err := listenOnce(h, addrs)
		if err == nil || try == attempts || !errors.Is(err, errPortClash) {
			return err
		}
		closeListeners(h)
	}
}

var errPortClash = errors.New("the chosen free port is in use for the other transport")

func listenOnce(h host.Host, addrs []ma.Multiaddr) error {
	chosen := make(map[netip.Addr]int)
	for _, a := range addrs {
		ip, port, _ := ipPort(a)
		p, picked := chosen[ip]
		if picked = picked && port == 0; picked {
			var err error
			if a, err = withPort(a, p); err != nil {
				return err
			}
		}
		if err := h.Network().Listen(a); err != nil {
			if picked {
				err = errors.Join(errPortClash, err)
			}
			return &ListenError{Addr: a.String(), Err: err}
		}
		if port == 0 && !picked {
			chosen[ip] = boundPort(h, ip, a)
		}
	}
	return nil
}

// boundPort returns the port that the system assigned to a, which was bound with port 0.
func boundPort(h host.Host, ip netip.Addr, a ma.Multiaddr) int {
	for _, l := range h.Network().ListenAddresses() {
		lip, port, ok := ipPort(l)
		if ok && lip == ip && l[1].Protocol().Code == a[1].Protocol().Code {
			return port
		}
	}
	return 0
}

func closeListeners(h host.Host) {
	if c, ok := h.Network().(interface{ ListenClose(...ma.Multiaddr) }); ok {
		c.ListenClose(h.Network().ListenAddresses()...)
	}
}

// widestFirst returns up to MaxAddrs distinct addresses in a stable order, sorted by reachRank.
func widestFirst(addrs []ma.Multiaddr) []ma.Multiaddr {
	out := slices.DeleteFunc(slices.Clone(addrs), func(a ma.Multiaddr) bool {
		return len(a) == 0 || a[0].Protocol().Code == ma.P_CIRCUIT // a circuit address without a relay
	})
	slices.SortFunc(out, func(a, b ma.Multiaddr) int {
		return cmp.Or(cmp.Compare(reachRank(a), reachRank(b)), cmp.Compare(a.String(), b.String()))
	})
	out = slices.CompactFunc(out, func(a, b ma.Multiaddr) bool { return a.Equal(b) })
	// A host may have many temporary IPv6 addresses, which must not displace those of its LAN.
	sixes := 0
	out = slices.DeleteFunc(out, func(a ma.Multiaddr) bool {
		if a[0].Protocol().Code != ma.P_IP6 {
			return false
		}
		sixes++
		return sixes > MaxAddrs/4
	})
	return out[:min(len(out), MaxAddrs)]
}

// advertised returns the addresses that others should dial, given those that the host has found.
func (c *Config) advertised(found []ma.Multiaddr) []ma.Multiaddr {
	out := slices.Clone(found)
	for _, a := range found {
		own, _, ok := ipPort(a)
		for _, ip := range c.Public {
			// A public address may have been seen by a peer, with a port that a router has chosen.
			if at, err := manet.FromIP(ip.AsSlice()); err == nil && ok && ip.Is4() == own.Is4() && !manet.IsPublicAddr(a) {
				out = append(out, slices.Concat(at, a[1:]))
			}
		}
		if own.Is4() && own.IsLoopback() { // one loopback address is enough
			out = slices.DeleteFunc(out, slices.Concat(manet.IP6Loopback, a[1:]).Equal)
		}
	}
	return ma.Unique(withoutPrefixes(c.Inner, out))
}

// reachRank is 0 for public, 1 for relayed, 2 for LAN, 3 for link-local and 4 for loopback.
func reachRank(a ma.Multiaddr) int {
	switch {
	case manet.IsIPLoopback(a):
		return 4
	case isRelayAddr(a):
		return 1
	case manet.IsPublicAddr(a):
		return 0
	case manet.IsPrivateAddr(a) && !manet.IsIP6LinkLocal(a):
		return 2
	}
	return 3
}

func isInPrefixes(prefixes []netip.Prefix, a ma.Multiaddr) bool {
	if len(prefixes) == 0 || isRelayAddr(a) || len(a) == 0 {
		return false
	}
	ip, err := manet.ToIP(a)
	if err != nil {
		return false // a DNS name, which is resolved later
	}
	at, ok := netip.AddrFromSlice(ip)
	return ok && slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(at.Unmap()) })
}

func withoutPrefixes(prefixes []netip.Prefix, addrs []ma.Multiaddr) []ma.Multiaddr {
	if len(prefixes) == 0 {
		return addrs
	}
	return slices.DeleteFunc(slices.Clone(addrs), func(a ma.Multiaddr) bool { return isInPrefixes(prefixes, a) })
}
