package reach

import (
	"slices"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
)

// usualWebPorts choose among the ports of an instance that has no public one, in this order.
var usualWebPorts = [...]int{80, 8080, 8000, 3000, 5000}

// WebPort returns the port of the domains that name none: that of the site, else the only exposed TCP
// port, else a usual one among several. It returns 0 if there is no such port.
func WebPort(spec *appspec.Spec) int {
	if site, ok := SitePort(spec); ok {
		return site.Number
	}
	var exposed []int
	for _, word := range spec.Expose[:min(len(spec.Expose), maxExposed)] {
		if p, ok := ParsePort(word); ok && p.Proto == "tcp" {
			exposed = append(exposed, p.Number)
		}
	}
	if len(exposed) == 1 {
		return exposed[0]
	}
	for _, n := range usualWebPorts {
		if slices.Contains(exposed, n) {
			return n
		}
	}
	return 0
}

// DomainPort returns the port of the app that a rule leads to, or 0. No rule leads to a private instance.
func DomainPort(spec *appspec.Spec, r domain.Rule) int {
	if spec.Private {
		return 0
	}
	if r.Port != 0 || r.Redirect != "" {
		return r.Port
	}
	return WebPort(spec)
}

// CheckConfidentialDomain returns an error if the instance is confidential, and cannot have the rule.
func CheckConfidentialDomain(spec *appspec.Spec, r domain.Rule) error {
	if !spec.IsConfidential() {
		return nil
	}
	site, _ := SitePort(spec)
	return r.CheckConfidential(site.Number)
}

// ProofText returns the text of the TXT record that names a domain's owner.
func ProofText(owner stmt.Key) string { return domain.ProofKey + owner.String() }

// DomainPorts returns the TCP ports that an instance's domains lead to. A port may repeat.
func DomainPorts(spec *appspec.Spec) (ports []int) {
	for _, r := range domain.Rules(spec.Domains) {
		if n := DomainPort(spec, r); n != 0 {
			ports = append(ports, n)
		}
	}
	return ports
}

// appendDomainPorts adds the ports that only an instance's domains lead to.
func appendDomainPorts(ports []Port, spec *appspec.Spec) []Port {
	for _, n := range DomainPorts(spec) {
		if p := (Port{Number: n, Proto: "tcp", Public: true}); !slices.Contains(ports, p) {
			ports = append(ports, p)
		}
	}
	return ports
}
