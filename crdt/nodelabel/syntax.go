package nodelabel

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// Reserved is the prefix of labels that formd itself sets.
const Reserved = "formd."

var labelKeyPattern = regexp.MustCompile(`^[a-z0-9]([a-z0-9._/-]{0,61}[a-z0-9])?$`)

// Parse parses at most 32 K=V words. Keys are unique and consist of lower-case letters,
// digits and "._/-". Keys and values have at most 63 bytes.
func Parse(words []string) (map[string]string, error) {
	if len(words) > 32 {
		return nil, fmt.Errorf("%d labels; at most 32 are allowed", len(words))
	}
	out := make(map[string]string, len(words))
	for _, w := range words {
		k, v, ok := strings.Cut(w, "=")
		switch {
		case !ok:
			return nil, fmt.Errorf("%q is not K=V", w)
		case !labelKeyPattern.MatchString(k):
			return nil, fmt.Errorf("%q is not a valid label key", k)
		case strings.HasPrefix(k, Reserved):
			return nil, fmt.Errorf("%q is reserved", k)
		case len(v) > 63:
			return nil, fmt.Errorf("the value of %q has %d bytes; at most 63 are allowed", k, len(v))
		}
		if _, twice := out[k]; twice {
			return nil, fmt.Errorf("%q is set twice", k)
		}
		out[k] = v
	}
	return out, nil
}

// Labels in which an ingress publishes its first domain (or NoDomain), the ports of its sites, and
// its range of plain ports.
const (
	Ingress      = Reserved + "ingress"
	IngressHTTP  = Reserved + "ingress.http"
	IngressHTTPS = Reserved + "ingress.https"
	IngressPorts = Reserved + "ingress.ports"
)

// NoDomain is published by an ingress that has no domain, or one too long for a label value.
const NoDomain = "on"

var domainPattern = regexp.MustCompile(`^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// IsValidDomain reports whether name can be an ingress domain. It must leave room for APP and OWNER
// within the 253 bytes of a DNS name.
func IsValidDomain(name string) bool { return len(name) <= 120 && domainPattern.MatchString(name) }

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
