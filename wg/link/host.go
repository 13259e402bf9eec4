//go:build linux

package link

import (
	"errors"
	"io/fs"
	"net/netip"
	"slices"

	"github.com/miekg/dns"
)

// privateNetworks are ranges that an organisation often uses whole, mostly behind a router.
var privateNetworks = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("100.64.0.0/10"), netip.MustParsePrefix("172.16.0.0/12"),
}

// resolvConfs list the host's name servers. The second lists those that systemd-resolved uses.
var resolvConfs = []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"}

// hostDestinations returns what a host may reach through its default route: its name servers, and
// the private networks in which it has an address or route. It omits name servers at the mesh
// interface's own addresses.
func hostDestinations(foreign []netip.Prefix, own []netip.Addr) (servers, private []netip.Prefix, err error) {
	for _, file := range resolvConfs {
		c, err := dns.ClientConfigFromFile(file)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, nil, err
		}
		for _, text := range c.Servers {
			a, err := netip.ParseAddr(text)
			if err != nil {
				continue // the resolver cannot use it either
			}
			if a = a.Unmap().WithZone(""); !slices.Contains(own, a) {
				servers = append(servers, netip.PrefixFrom(a, a.BitLen()))
			}
		}
	}
	for _, p := range privateNetworks {
		if slices.ContainsFunc(foreign, p.Overlaps) {
			private = append(private, p)
		}
	}
	return servers, private, nil
}
