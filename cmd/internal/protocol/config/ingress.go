package config

import (
	"cmp"
	"fmt"
	"net"
	"net/mail"
	"net/netip"
	"net/url"
	"strings"

	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/internal/lists"
)

// maxDomains limits the domains of an ingress, and also its extra addresses.
const maxDomains = 16

func (c Config) validateIngress(bad func(key, format string, args ...any)) {
	for key, v := range map[string]string{"ingress-http": c.IngressHTTP, "ingress-https": c.IngressHTTPS} {
		if err := checkHostPort(v); err != nil {
			bad(key, "%v", err)
		}
	}
	if len(c.IngressDomain) > maxDomains {
		bad("ingress-domain", "has %d names; at most %d are allowed", len(c.IngressDomain), maxDomains)
	}
	for _, d := range c.IngressDomain {
		if !nodelabel.IsValidDomain(d) {
			bad("ingress-domain", "%q is not a lower-case DNS name", d)
		}
	}
	if u, err := url.Parse(c.IngressACME); c.IngressACME != InternalACME && (err != nil || u.Scheme != "https" || u.Host == "") {
		bad("ingress-acme", "%q is neither an https URL nor internal", c.IngressACME)
	}
	if c.IngressEmail != "" {
		if a, err := mail.ParseAddress(c.IngressEmail); err != nil || a.Address != c.IngressEmail {
			bad("ingress-email", "%q is not an email address", c.IngressEmail)
		}
	}
	if len(c.IngressAddress) > maxDomains {
		bad("ingress-address", "has %d addresses; at most %d are allowed", len(c.IngressAddress), maxDomains)
	}
	for _, a := range c.IngressAddress {
		if ip, err := netip.ParseAddr(a); err != nil || ip.Zone() != "" {
			bad("ingress-address", "%q is not an IP address such as 203.0.113.7", a)
		}
	}
	if _, err := ParseProxies(c.IngressTrustedProxy); err != nil {
		bad("ingress-trusted-proxy", "%v", err)
	}
	if form := c.IngressLog; form != "" && form != "short" && form != "full" && form != Off {
		bad("ingress-log", "%q is not short, full or off", form)
	}
	if _, ok := c.ResolverAddress(); !ok && c.IngressResolver != "" {
		bad("ingress-resolver", "%q is not an address such as 192.0.2.53 or 192.0.2.53:5353", c.IngressResolver)
	}
	if s := c.IngressTimeout.Seconds(); s != 0 && (s < 1 || s > 24*3600) {
		bad("ingress-timeout", "%s is not between 1s and 24h", c.IngressTimeout)
	}
	if _, _, err := nodelabel.ParsePorts(c.IngressPorts); err != nil {
		bad("ingress-ports", "%v", err)
	}
}

// ResolverAddress returns the address in IngressResolver, if it has one.
func (c Config) ResolverAddress() (netip.AddrPort, bool) {
	if a, err := netip.ParseAddr(c.IngressResolver); err == nil {
		return netip.AddrPortFrom(a, 53), true
	}
	at, err := netip.ParseAddrPort(c.IngressResolver)
	return at, err == nil && at.Port() != 0
}

// IngressLabels returns the labels that an ingress adds to its node record, or nil for other nodes.
func IngressLabels(c Config) map[string]string {
	if !c.Ingress {
		return nil
	}
	out := map[string]string{nodelabel.Ingress: nodelabel.NoDomain}
	if len(c.IngressDomain) > 0 && len(c.IngressDomain[0]) <= 63 {
		out[nodelabel.Ingress] = c.IngressDomain[0]
	}
	for label, address := range map[string]string{nodelabel.IngressHTTP: c.IngressHTTP, nodelabel.IngressHTTPS: c.IngressHTTPS} {
		// Port 0, which tests use, gives a different port at each start.
		if _, port, err := net.SplitHostPort(address); err == nil && port != "0" {
			out[label] = port
		}
	}
	if c.IngressPorts != "" {
		out[nodelabel.IngressPorts] = c.IngressPorts
	}
	return out
}

// maxProxies limits the ranges of trusted proxies. Large CDNs publish a few hundred.
const maxProxies = 512

// CloudflareNetworks are those that Cloudflare publishes for its proxy, at https://www.cloudflare.com/ips/.
var CloudflareNetworks = lists.Map(strings.Fields(`103.21.244.0/22 103.22.200.0/22 103.31.4.0/22 104.16.0.0/13 104.24.0.0/14
	108.162.192.0/18 131.0.72.0/22 141.101.64.0/18 162.158.0.0/15 172.64.0.0/13 173.245.48.0/20 188.114.96.0/20 190.93.240.0/20
	197.234.240.0/22 198.41.128.0/17 2400:cb00::/32 2405:8100::/32 2405:b500::/32 2606:4700::/32 2803:f800::/32 2a06:98c0::/29
	2c0f:f248::/32`), netip.MustParsePrefix)

// ParseProxies parses addresses and networks of trusted proxies, and the word cloudflare.
func ParseProxies(words []string) (out []netip.Prefix, err error) {
	if len(words) > maxProxies {
		return nil, fmt.Errorf("%d networks; at most %d are allowed", len(words), maxProxies)
	}
	for _, w := range words {
		p, err := parseNetwork(w)
		switch {
		case strings.EqualFold(w, "cloudflare"):
			out = append(out, CloudflareNetworks...)
			continue
		case err != nil || p.Addr().Is4In6():
			return nil, fmt.Errorf("%q is not an address or a network such as 10.1.0.0/16", w)
		case p.Bits() == 0:
			return nil, fmt.Errorf("%q would let every client choose its own address; list only the networks of your proxies", w)
		case p != p.Masked():
			return nil, fmt.Errorf("%q is not a network: did you mean %v or %v?", w, p.Masked(), p.Addr())
		}
		out = append(out, p)
	}
	return out, nil
}

// AccessLogForm returns "short" or "full", or "" if this node records no requests.
func (c Config) AccessLogForm() string {
	if !c.Ingress || c.IngressLog == Off {
		return ""
	}
	return cmp.Or(c.IngressLog, "short")
}
