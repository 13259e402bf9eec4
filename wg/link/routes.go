package link

import (
	"cmp"
	"net/netip"
	"slices"
)

// Routes computes the routes to a mesh on a machine that reaches foreign otherwise, and the foreign
// prefixes that conflict. A mesh prefix without a conflict is routed whole. Routes is pure.
func Routes(prefixes []netip.Prefix, peers []netip.Addr, foreign []netip.Prefix) (routes, inTheWay []netip.Prefix) {
	return routesAvoiding(prefixes, peers, foreign, nil)
}

// routesAvoiding is like Routes, but also routes peer by peer in a prefix that overlaps private.
func routesAvoiding(prefixes []netip.Prefix, peers []netip.Addr, foreign, private []netip.Prefix) (routes, inTheWay []netip.Prefix) {
	for _, p := range prefixes {
		clashes := slices.ContainsFunc(private, p.Overlaps)
		for _, f := range foreign {
			if p.Overlaps(f) {
				clashes = true
				inTheWay = append(inTheWay, f)
			}
		}
		if !clashes {
			routes = append(routes, p)
			continue
		}
		for _, a := range peers {
			if p.Contains(a) && !slices.ContainsFunc(foreign, func(f netip.Prefix) bool { return f.Contains(a) }) {
				routes = append(routes, netip.PrefixFrom(a, a.BitLen()))
			}
		}
	}
	return sortedUnique(routes), sortedUnique(inTheWay)
}

func sortedUnique(ps []netip.Prefix) []netip.Prefix {
	slices.SortFunc(ps, func(a, b netip.Prefix) int {
		return cmp.Or(a.Addr().Compare(b.Addr()), a.Bits()-b.Bits())
	})
	return slices.Compact(ps)
}
