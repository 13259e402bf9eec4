package config

import (
	"fmt"
	"net/mail"
	"net/netip"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// maxDomains limits the domains of an ingress, and also its extra addresses.
const maxDomains = 16

var domainPattern = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// maxPorts limits the range of plain ports, because each served port needs a socket.
const maxPorts = 10_000

// ParsePorts parses LOW-HIGH or a single port. It returns 0, 0 for an empty text.
func ParsePorts(text string) (low, high int, err error) {
	if text == "" {
		return 0, 0, nil
	}
	first, last, ok := strings.Cut(text, "-")
	if !ok {
		last = first
	}
	if low, err = strconv.Atoi(first); err == nil {
		high, err = strconv.Atoi(last)
	}
	switch {
	case err != nil || low < 1 || high > 65535 || low > high:
		return 0, 0, fmt.Errorf("%q is not a port range such as 7000-7999", text)
	case high-low >= maxPorts:
		return 0, 0, fmt.Errorf("%q has more than %d ports", text, maxPorts)
	}
	return low, high, nil
}

// IsValidDomain reports whether name can be an ingress domain. It must leave room for APP and OWNER
// within the 253 bytes of a DNS name.
func IsValidDomain(name string) bool { return len(name) <= 120 && domainPattern.MatchString(name) }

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
		if !IsValidDomain(d) {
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
	c.validateVisitors(bad)
	if _, ok := c.ResolverAddress(); !ok && c.IngressResolver != "" {
		bad("ingress-resolver", "%q is not an address such as 192.0.2.53 or 192.0.2.53:5353", c.IngressResolver)
	}
	if s := c.IngressTimeout.Seconds(); s != 0 && (s < 1 || s > 24*3600) {
		bad("ingress-timeout", "%s is not between 1s and 24h", c.IngressTimeout)
	}
	if _, _, err := ParsePorts(c.IngressPorts); err != nil {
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
