package policy

import (
	"slices"

	"github.com/formthefog/formation/crdt"
)

// SiteTLSPort is the TCP port at which a confidential guest ends the TLS of its site.
const SiteTLSPort = 65443

// SitePort returns the port of an instance's site, which is its first public TCP port.
func SitePort(spec *crdt.Spec) (Port, bool) {
	ports := PublicPorts(spec)
	if at := slices.IndexFunc(ports, func(p Port) bool { return p.Proto == "tcp" }); at >= 0 {
		return ports[at], true
	}
	return Port{}, false
}

// RawPorts returns the public ports whose bytes reach the app unchanged. The site of a confidential instance is
// not among them, because its hosts could then read plain HTTP.
func RawPorts(spec *crdt.Spec) []Port {
	site, _ := SitePort(spec)
	return slices.DeleteFunc(PublicPorts(spec), func(p Port) bool { return p == site && spec.IsConfidential() })
}

// IngressPorts returns the ports of a guest that an ingress may connect to.
func IngressPorts(spec *crdt.Spec) []Port {
	if !spec.IsConfidential() {
		return appendDomainPorts(RawPorts(spec), spec)
	}
	if _, hasSite := SitePort(spec); hasSite {
		return append(RawPorts(spec), Port{Number: SiteTLSPort, Proto: "tcp", Public: true})
	}
	return RawPorts(spec)
}
