package stmt

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// DefaultZone is the default of Settings.Zone.
const DefaultZone = "dev.formation.cloud"

// MaxZone is the longest zone in bytes. With the longest name below it,
// _65535._tcp.63.<app>.<owner>, it fills the 253 bytes of a domain name.
const MaxZone = 110

// DefaultPrefix4 is the default of Settings.Prefix4.
var DefaultPrefix4 = netip.MustParsePrefix("10.128.0.0/9")

// A prefix must lie in a private range other than 192.168.0.0/16, which guests and most homes use.
// Each identity has 16 candidate addresses. Almost certainly all of 25,000 identities find one in a
// /16, and all of 100,000 in a /14.
var privateRanges = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("100.64.0.0/10"),
}

const longestPrefix4 = 16

// Settings are fixed when a network is founded. They are part of its ID, so a node that knows the
// ID detects wrong settings. A zero field means the default.
type Settings struct {
	Prefix4 netip.Prefix `cbor:"prefix4,omitzero" json:"prefix4,omitzero"` // of the mesh's IPv4 addresses
	Zone    string       `cbor:"zone,omitempty" json:"zone,omitempty"`     // the domain of the mesh's names
}

// Full returns s with the defaults filled in.
func (s Settings) Full() Settings {
	if s.Prefix4 == (netip.Prefix{}) {
		s.Prefix4 = DefaultPrefix4
	}
	s.Zone = cmp.Or(s.Zone, DefaultZone)
	return s
}

// Check returns an error unless the settings are valid.
func (s Settings) Check() error {
	s = s.Full()
	return errors.Join(checkPrefix4(s.Prefix4), checkZone(s.Zone))
}

// NetworkID returns the ID of the network with this name, root and settings.
func (s Settings) NetworkID(name string, root Key) NetworkID {
	id := NewNetworkID(name, root)
	if s = s.Full(); s == (Settings{}.Full()) {
		return id
	}
	h := sha256.New()
	h.Write([]byte("formation/settings/1\x00"))
	h.Write(id[:])
	h.Write(append(s.Prefix4.Addr().AsSlice(), byte(s.Prefix4.Bits())))
	h.Write([]byte(s.Zone))
	return NetworkID(h.Sum(nil))
}

func checkPrefix4(p netip.Prefix) error {
	inside := func(r netip.Prefix) bool { return r.Bits() <= p.Bits() && r.Contains(p.Addr()) }
	switch {
	case !p.IsValid() || !slices.ContainsFunc(privateRanges, inside):
		return fmt.Errorf("prefix %s is not within 10.0.0.0/8, 172.16.0.0/12 or 100.64.0.0/10", p)
	case p != p.Masked():
		return fmt.Errorf("prefix %s has host bits; use %s", p, p.Masked())
	case p.Bits() > longestPrefix4:
		return fmt.Errorf("prefix %s is too small; use /%d or shorter", p, longestPrefix4)
	}
	return nil
}

// reservedDomains are domains that resolvers handle specially.
var reservedDomains = []string{"local", "localhost", "invalid", "onion", "in-addr.arpa", "ip6.arpa"}

func checkZone(zone string) error {
	labels := strings.Split(zone, ".")
	switch {
	case len(zone) > MaxZone:
		return fmt.Errorf("the zone has %d bytes; the limit is %d, to leave room for names", len(zone), MaxZone)
	case len(labels) < 2:
		return fmt.Errorf("zone %q needs at least two labels, like fog.example.org", zone)
	case strings.Trim(labels[len(labels)-1], "0123456789") == "":
		return fmt.Errorf("zone %q ends in a number, like an IP address", zone)
	}
	for _, l := range labels {
		if !IsLabel(l) {
			return fmt.Errorf("zone %q: label %q must consist of lower-case letters, digits and inner hyphens", zone, l)
		}
	}
	for _, o := range reservedDomains {
		if strings.HasSuffix("."+zone, "."+o) {
			return fmt.Errorf("zone %q: resolvers do not look up names in %s", zone, o)
		}
	}
	return nil
}

// IsLabel reports whether s is a DNS label of lower-case letters, digits and hyphens.
func IsLabel(s string) bool {
	if s == "" || len(s) > 63 || s[0] == '-' || s[len(s)-1] == '-' {
		return false
	}
	for _, c := range []byte(s) {
		if (c < 'a' || c > 'z') && (c < '0' || c > '9') && c != '-' {
			return false
		}
	}
	return true
}
