package servers

import (
	"net/netip"
	"slices"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

const publicAddressKey = "public-address"

// planPublicAddress tells a node behind NAT the address that ssh uses, unless somebody has decided otherwise.
func (p *AddPlan) planPublicAddress() {
	s, f := &p.settings, p.server.facts
	ip, isHidden := lists.Find(p.bySSH, func(ip netip.Addr) bool { return isPublic(ip) && !slices.Contains(f.addresses(), ip) })
	if p.isBehindNAT = isHidden && !slices.Contains(s.keys, publicAddressKey) && statementOf(f["settings"], publicAddressKey) == ""; p.isBehindNAT {
		s.PublicAddress = []string{ip.String()}
		s.state(publicAddressKey)
	}
}

// withdrawPublicAddress is for a formd that would not start with that key. Only its ingress can learn the address.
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
