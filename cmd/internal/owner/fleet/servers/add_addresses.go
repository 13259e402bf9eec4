package servers

import (
	"context"
	"net/netip"
	"slices"

	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

const publicAddressKey = "public-address"

// planPublicAddress tells a node behind NAT the address that ssh uses, unless somebody has decided otherwise. That
// replaces an earlier one, except in an upgrade, or if ssh may go through a gateway's port.
func (p *AddPlan) planPublicAddress(ctx context.Context) {
	s, f := &p.settings, p.server.facts
	defer s.dropLostAddresses(p.server.cfg.PublicAddress)
	if slices.Contains(s.keys, publicAddressKey) {
		return
	}
	ip, isHidden := lists.Find(p.bySSH, func(ip netip.Addr) bool { return isPublic(ip) && !slices.Contains(f.addresses(), ip) })
	isUnset, set := statementOf(f["settings"], publicAddressKey) == "", s.PublicAddresses()
	hasMoved := len(set) == 1 && set[0].Is4() == ip.Is4() && !slices.Contains(p.bySSH, set[0]) && p.request.Target.Port == "" && !p.request.isUpgrade
	if p.isBehindNAT = isHidden && (isUnset || hasMoved); p.isBehindNAT {
		s.PublicAddress = []string{ip.String()}
		s.state(publicAddressKey)
		return
	}
	own4 := slices.DeleteFunc(f.addresses(), netip.Addr.Is6)
	if isUnset && (p.isIndirect || slices.ContainsFunc(p.bySSH, isPublic)) && len(own4) > 0 && !slices.ContainsFunc(own4, isPublic) {
		progress.Warn(ctx, KindServer, "ssh reaches %s by IPv6 or through another host, so form cannot see whether a public IPv4 address leads to it\n"+
			"hint: if one does, its sites and its guests' filter need it: {form node add %s --set public-address=ADDRESS}", p.host(), p.request.Target)
	}
}

// dropLostAddresses removes former public addresses from those of the ingress, where a stored formd.toml may repeat them.
func (s *settings) dropLostAddresses(former []string) {
	isLost := func(a string) bool { return slices.Contains(former, a) && !slices.Contains(s.PublicAddress, a) }
	if slices.ContainsFunc(s.IngressAddress, isLost) && !slices.Contains(s.keys, "ingress-address") {
		s.IngressAddress = slices.DeleteFunc(slices.Clone(s.IngressAddress), isLost)
		s.state("ingress-address")
	}
}

// withdrawPublicAddress is for a server that keeps a formd below the floor, which would not start with that key. Only
// its ingress can learn the address.
func (s *settings) withdrawPublicAddress() {
	s.keys = slices.DeleteFunc(s.keys, func(key string) bool { return key == publicAddressKey })
	if s.Ingress && len(s.IngressAddress) == 0 {
		s.IngressAddress = s.PublicAddress
		s.state("ingress-address")
	}
}

// spareMeshPrefixes serve a network whose first server has an address in the default one, as at Google.
var spareMeshPrefixes = lists.Map([]string{"10.64.0.0/10", "100.64.0.0/10", "172.20.0.0/14"}, netip.MustParsePrefix)

// avoidAddresses gives the settings of a new network a prefix without these addresses, unless they have one.
func avoidAddresses(s stmt.Settings, used []netip.Addr) stmt.Settings {
	isFree := func(p netip.Prefix) bool { return !slices.ContainsFunc(used, p.Contains) }
	if !s.Prefix4.IsValid() && !isFree(stmt.DefaultPrefix4) {
		s.Prefix4, _ = lists.Find(spareMeshPrefixes, isFree) // otherwise the default
	}
	return s
}
