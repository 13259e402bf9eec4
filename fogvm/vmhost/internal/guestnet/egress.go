package guestnet

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
)

// neverRouted are addresses that a guest cannot reach through its host, even if they are allowed.
// They refer to the guest itself, to its mesh, or to no single host.
var neverRouted = mustParsePrefixes("0.0.0.0/8", "127.0.0.0/8", "198.18.0.0/15", "224.0.0.0/4", "240.0.0.0/4",
	"::/128", "::1/128", "ff00::/8")

// nonPublic are the addresses outside the public internet: private and shared networks, the mesh,
// link-local addresses and cloud metadata services. For IPv6 it covers everything outside 2000::/3,
// and the prefixes that tunnel to IPv4.
var nonPublic = mustParsePrefixes("10.0.0.0/8", "100.64.0.0/10", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16",
	"168.63.129.16/32", // Azure
	"192.0.0.0/24",     // Oracle, among others
	"::/3", "2001::/32", "2002::/16", "4000::/2", "8000::/1")

func mustParsePrefixes(texts ...string) []netip.Prefix {
	return lists.Map(texts, netip.MustParsePrefix)
}

func containsAddr(list []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(a) })
}

// mayReach reports whether a guest may connect to an address. host lists the host's addresses with
// their networks. Those are blocked because neighbours on a LAN trust the host more than strangers.
func mayReach(to netip.Addr, allowed, host []netip.Prefix) bool {
	to = to.Unmap().WithZone("")
	switch {
	case !to.IsValid() || containsAddr(neverRouted, to):
		return false
	case containsAddr(allowed, to):
		return true
	case guestwire.NAT64.Contains(to): // the host's network translates it
		return mayReach(netip.AddrFrom4([4]byte(to.AsSlice()[12:])), nil, host)
	}
	return !containsAddr(nonPublic, to) && !containsAddr(host, to)
}

// MayReach reports whether a guest on this host may connect to an address.
func MayReach(to netip.Addr, allowed []netip.Prefix, public []netip.Addr) (bool, error) {
	host, err := hostNetworks()
	return err == nil && mayReach(to, allowed, withAddresses(host, public)), err
}

func withAddresses(networks []netip.Prefix, more []netip.Addr) []netip.Prefix {
	return append(lists.Map(more, func(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }), networks...)
}

func hostNetworks() ([]netip.Prefix, error) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list the host's addresses: %w", err)
	}
	var out []netip.Prefix
	for _, a := range all {
		n, ok := a.(*net.IPNet)
		if !ok {
			continue
		}
		if addr, ok := netip.AddrFromSlice(n.IP); ok {
			ones, _ := n.Mask.Size()
			out = append(out, netip.PrefixFrom(addr.Unmap(), ones))
		}
	}
	return out, nil
}
