package config

import (
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	ma "github.com/multiformats/go-multiaddr"

	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
)

// Size is a number of bytes. Its text is a whole number of bytes, or a size for [phrase.ParseBytes].
type Size uint64

// ParseSize parses a Size. It refuses signs and overflow.
func ParseSize(s string) (Size, error) {
	n, err := strconv.ParseUint(strings.TrimSpace(s), 10, 64)
	if err != nil {
		n, err = phrase.ParseBytes(s)
	}
	return Size(n), err
}

// String returns the shortest exact text.
func (s Size) String() string {
	units := "TGMK"
	for i, u := range units {
		unit := Size(1) << (10 * (len(units) - i))
		if s >= unit && s%unit == 0 {
			return fmt.Sprintf("%d%c", s/unit, u)
		}
	}
	return strconv.FormatUint(uint64(s), 10)
}

// MarshalText implements encoding.TextMarshaler.
func (s Size) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (s *Size) UnmarshalText(b []byte) error { return s.Set(string(b)) }

// Set implements pflag.Value.
func (s *Size) Set(v string) error {
	p, err := ParseSize(v)
	if err == nil {
		*s = p
	}
	return err
}

// Type names the value in a flag's help.
func (s *Size) Type() string { return "size" }

// Duration is a time.Duration in Go's notation, or a bare number of seconds.
type Duration time.Duration

// ParseDuration parses a Duration.
func ParseDuration(s string) (Duration, error) {
	s = strings.TrimSpace(s)
	if n, err := strconv.ParseFloat(s, 64); err == nil {
		if math.IsNaN(n) || math.Abs(n) > 1e9 {
			return 0, fmt.Errorf("%q is too long", s)
		}
		return Duration(n * float64(time.Second)), nil
	}
	d, err := time.ParseDuration(s)
	if err != nil {
		return 0, fmt.Errorf("%q is not a duration such as 10s or 5m", s)
	}
	return Duration(d), nil
}

// Seconds returns the duration in seconds.
func (d Duration) Seconds() float64 { return time.Duration(d).Seconds() }

// String returns the duration in Go's notation.
func (d Duration) String() string { return time.Duration(d).String() }

// MarshalText implements encoding.TextMarshaler.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(b []byte) error { return d.Set(string(b)) }

// Set implements pflag.Value.
func (d *Duration) Set(v string) error {
	p, err := ParseDuration(v)
	if err == nil {
		*d = p
	}
	return err
}

// Type names the value in a flag's help.
func (d *Duration) Type() string { return "duration" }

const maxNetworks = 64

// ParseNetworks parses networks of the form ADDRESS/BITS, or single addresses. It refuses loopback.
// It also refuses IPv6, because the network between a guest and its host is IPv4 only.
func ParseNetworks(words []string) ([]netip.Prefix, error) {
	if len(words) > maxNetworks {
		return nil, fmt.Errorf("%d networks; at most %d are allowed", len(words), maxNetworks)
	}
	var out []netip.Prefix
	for _, w := range words {
		p, err := parseNetwork(w)
		switch {
		case err != nil || p.Addr().Is4In6():
			return nil, fmt.Errorf("%q is not a network such as 10.1.0.0/16", w)
		case p != p.Masked():
			return nil, fmt.Errorf("%q is not a network: did you mean %v or %v?", w, p.Masked(), p.Addr())
		case p.Addr().IsLoopback():
			return nil, fmt.Errorf("%q: a guest cannot reach the host's loopback addresses", w)
		}
		out = append(out, p)
	}
	return out, nil
}

// ParseBackupNetworks parses networks of the form ADDRESS/BITS, or single addresses. Unlike ParseNetworks,
// it accepts loopback, because the node itself connects.
func ParseBackupNetworks(words []string) (out []netip.Prefix, err error) {
	for _, w := range words {
		p, err := parseNetwork(w)
		if err != nil || p != p.Masked() {
			return nil, fmt.Errorf("%q is neither an address nor a network such as 10.1.0.0/16", w)
		}
		out = append(out, p)
	}
	return out, nil
}

// checkHostPort accepts off and host:port.
func checkHostPort(s string) error {
	if s == Off {
		return nil
	}
	host, port, err := net.SplitHostPort(s)
	if err != nil || host == "" {
		return fmt.Errorf("%q is not HOST:PORT or off", s)
	}
	if p, err := strconv.ParseUint(port, 10, 16); err != nil || p == 0 && port != "0" {
		return fmt.Errorf("%q has no port between 0 and 65535", s)
	}
	return nil
}

// isListenAddr reports whether s is a multiaddr that p2p can listen on: TCP or QUIC on an IP.
func isListenAddr(s string) bool {
	a, err := ma.NewMultiaddr(s)
	if err != nil || len(a) < 2 {
		return false
	}
	codes := make([]int, len(a))
	for i := range a {
		codes[i] = a[i].Protocol().Code
	}
	ip := codes[0] == ma.P_IP4 || codes[0] == ma.P_IP6
	return ip && (slices.Equal(codes[1:], []int{ma.P_TCP}) || slices.Equal(codes[1:], []int{ma.P_UDP, ma.P_QUIC_V1}))
}

// parseNetwork parses ADDRESS/BITS, or a single address.
func parseNetwork(word string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(word); err == nil && a.Zone() == "" {
		return netip.PrefixFrom(a, a.BitLen()), nil
	}
	return netip.ParsePrefix(word)
}
