//go:build linux

// Package link sets the addresses and routes of a mesh interface, avoiding other networks.
//
// Guarantees: [Set] changes only the given interface, applies only differences, and may be
// repeated. A route never covers an address that the machine has or reaches on another interface.
// If a mesh prefix would, each peer gets its own route instead, and conflicting peers get none. On
// a host ([Config.Host]) the same protects its name servers and the private networks behind its
// router.
//
// Not guaranteed: that a route added later is respected before the next Set.
package link

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Config is the wanted state of an interface.
type Config struct {
	Name      string
	MTU       int
	Addresses []netip.Addr   // own addresses; the first of each family is the source address
	Prefixes  []netip.Prefix // the prefixes of the mesh
	Peers     []netip.Addr   // routed one by one if their prefix has a conflict

	// Sources maps peers to the one of Addresses that is their source address instead of the first.
	Sources map[netip.Addr]netip.Addr
	// MTUs maps peers to the size of their packets, where that is not MTU.
	MTUs map[netip.Addr]int

	// Host is true on a machine with networks of its own, and false in a guest. On a host, routes
	// also avoid the name servers and private networks behind the default route.
	Host bool

	// NoIPv6, if not nil, is called when IPv6 is disabled on this machine. The interface then gets
	// only its IPv4 addresses and routes.
	NoIPv6 func()
}

// Set applies c to the interface and brings it up. It returns the machine's other prefixes that
// conflict with the mesh; a conflict is not an error.
func Set(c Config) (inTheWay []netip.Prefix, err error) {
	dev, err := netlink.LinkByName(c.Name)
	if err != nil {
		return nil, fmt.Errorf("link: interface %s: %w", c.Name, err)
	}
	foreign, err := foreignRoutes(dev)
	if err != nil {
		return nil, fmt.Errorf("link: routes of this machine: %w", err)
	}
	var servers, private []netip.Prefix
	if c.Host {
		if servers, private, err = hostDestinations(foreign, c.Addresses); err != nil {
			return nil, fmt.Errorf("link: name servers of this machine: %w", err)
		}
	}
	routes, inTheWay := routesAvoiding(c.Prefixes, c.Peers, foreign, append(private, servers...))
	routes = slices.DeleteFunc(routes, func(p netip.Prefix) bool { return slices.Contains(servers, p) })
	for _, peer := range slices.AppendSeq(slices.Collect(maps.Keys(c.Sources)), maps.Keys(c.MTUs)) { // any order: each gets its own route
		if p := netip.PrefixFrom(peer, peer.BitLen()); !slices.Contains(routes, p) && slices.ContainsFunc(routes, p.Overlaps) {
			routes = append(routes, p)
		}
	}
	if err := netlink.LinkSetMTU(dev, c.MTU); err != nil {
		return inTheWay, fmt.Errorf("link: MTU of %s: %w", c.Name, err)
	}
	err = setAddresses(dev, c.Addresses)
	if errors.Is(err, errNoIPv6) {
		is6 := func(a netip.Addr) bool { return a.Is6() }
		c.Addresses = slices.DeleteFunc(slices.Clone(c.Addresses), is6)
		routes = slices.DeleteFunc(routes, func(p netip.Prefix) bool { return is6(p.Addr()) })
		if c.NoIPv6 != nil {
			c.NoIPv6()
		}
		err = setAddresses(dev, c.Addresses)
	}
	if err != nil {
		return inTheWay, fmt.Errorf("link: addresses of %s: %w", c.Name, err)
	}
	if err := netlink.LinkSetUp(dev); err != nil {
		return inTheWay, fmt.Errorf("link: bring up %s: %w", c.Name, err)
	}
	if err := setRoutes(dev, routes, c); err != nil {
		return inTheWay, fmt.Errorf("link: routes of %s: %w", c.Name, err)
	}
	return inTheWay, nil
}

// errNoIPv6 means that IPv6 is disabled by sysctl or missing from the kernel.
var errNoIPv6 = errors.New("IPv6 is switched off")

func setAddresses(dev netlink.Link, want []netip.Addr) error {
	have, err := netlink.AddrList(dev, netlink.FAMILY_ALL)
	if err != nil {
		return err
	}
	missing := slices.Clone(want)
	for _, a := range have {
		addr, ok := netip.AddrFromSlice(a.IP)
		if !ok || addr.IsLinkLocalUnicast() {
			continue
		}
		ones, bits := a.Mask.Size()
		if i := slices.Index(missing, addr.Unmap()); i >= 0 && ones == bits {
			missing = slices.Delete(missing, i, i+1)
		} else if err := netlink.AddrDel(dev, &a); err != nil {
			return err
		}
	}
	for _, a := range missing {
		// Skip duplicate address detection: no other machine is on this link.
		err := netlink.AddrAdd(dev, &netlink.Addr{IPNet: toIPNet(netip.PrefixFrom(a, a.BitLen())), Flags: unix.IFA_F_NODAD})
		if a.Is6() && (errors.Is(err, unix.EACCES) || errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT)) {
			return fmt.Errorf("%w: %w", errNoIPv6, err) // missing privileges give EPERM instead
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func setRoutes(dev netlink.Link, want []netip.Prefix, c Config) error {
	have, err := netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{LinkIndex: dev.Attrs().Index, Protocol: routeProtocol},
		netlink.RT_FILTER_OIF|netlink.RT_FILTER_PROTOCOL)
	if err != nil {
		return err
	}
	missing := slices.Clone(want)
	for _, r := range have {
		p, ok := prefixOf(r.Dst)
		if i := slices.Index(missing, p); ok && i >= 0 && r.Src.Equal(c.sourceOf(p)) && r.MTU == c.mtuOf(p) {
			missing = slices.Delete(missing, i, i+1)
		} else if err := netlink.RouteDel(&r); err != nil && !errors.Is(err, unix.ESRCH) {
			return err
		}
	}
	for _, p := range missing {
		if err := netlink.RouteReplace(&netlink.Route{
			LinkIndex: dev.Attrs().Index, Dst: toIPNet(p), Protocol: routeProtocol, Scope: netlink.SCOPE_LINK, Src: c.sourceOf(p), MTU: c.mtuOf(p),
		}); err != nil {
			return fmt.Errorf("%s: %w", p, err)
		}
	}
	return nil
}

// mtuOf returns 0 for a route that has the interface's MTU.
func (c Config) mtuOf(p netip.Prefix) int {
	if !p.IsSingleIP() {
		return 0
	}
	return c.MTUs[p.Addr()]
}

// sourceOf returns the source address for packets to p. Without one, the kernel's choice would
// depend on the order in which the addresses were added.
func (c Config) sourceOf(p netip.Prefix) net.IP {
	if a, ok := c.Sources[p.Addr()]; ok && p.IsSingleIP() {
		return a.AsSlice()
	}
	for _, a := range c.Addresses {
		if a.BitLen() == p.Addr().BitLen() {
			return a.AsSlice()
		}
	}
	return nil
}

// routeProtocol marks this package's routes. Values above 4 are free to use; see rtnetlink(7).
const routeProtocol = 0xf0

// foreignRoutes returns the other interfaces' addresses and main routes, except the default route.
func foreignRoutes(dev netlink.Link) ([]netip.Prefix, error) {
	routes, err := netlink.RouteList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, err
	}
	var out []netip.Prefix
	for _, r := range routes {
		if p, ok := prefixOf(r.Dst); ok && r.LinkIndex != dev.Attrs().Index && p.Bits() > 0 && !p.Addr().IsLinkLocalUnicast() && !p.Addr().IsMulticast() {
			out = append(out, p)
		}
	}
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, err
	}
	for _, a := range addrs {
		if addr, ok := netip.AddrFromSlice(a.IP); ok && a.LinkIndex != dev.Attrs().Index && !addr.IsLinkLocalUnicast() {
			addr = addr.Unmap()
			out = append(out, netip.PrefixFrom(addr, addr.BitLen()))
		}
	}
	return out, nil
}

func prefixOf(n *net.IPNet) (netip.Prefix, bool) {
	if n == nil {
		return netip.Prefix{}, false
	}
	a, ok := netip.AddrFromSlice(n.IP)
	ones, bits := n.Mask.Size()
	if !ok || bits == 0 {
		return netip.Prefix{}, false
	}
	if a = a.Unmap(); a.BitLen() != bits {
		return netip.Prefix{}, false
	}
	return netip.PrefixFrom(a, ones), true
}

func toIPNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}
