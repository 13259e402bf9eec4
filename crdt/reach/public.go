package reach

import (
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/lists"
)

// Port is a port that an instance exposes.
type Port struct {
	Number int
	Proto  string // "tcp" or "udp"
	Public bool   // open to the internet
}

// maxExposed is how many ports of an instance count. A pack cannot have more.
const maxExposed = 64

// ParsePort parses an entry of Spec.Expose: "8080/tcp" or "8080/tcp public".
func ParsePort(word string) (Port, bool) {
	word, public := strings.CutSuffix(word, " public")
	number, proto, _ := strings.Cut(word, "/")
	n, err := strconv.ParseUint(number, 10, 16)
	if err != nil || n == 0 || number[0] == '0' || proto != "tcp" && proto != "udp" {
		return Port{}, false
	}
	return Port{int(n), proto, public}, true
}

// String is the inverse of ParsePort.
func (p Port) String() string {
	text := strconv.Itoa(p.Number) + "/" + p.Proto
	if p.Public {
		text += " public"
	}
	return text
}

// StickyEntry returns the entry of Spec.Expose that keeps each client of the site on p on one
// replica. It stands beside the port's own entry.
func StickyEntry(p Port) string { return strconv.Itoa(p.Number) + "/" + p.Proto + " sticky" }

// IsSticky reports whether spec has the StickyEntry of p.
func IsSticky(spec *appspec.Spec, p Port) bool { return slices.Contains(spec.Expose, StickyEntry(p)) }

// ServedAsEntry returns the entry of Spec.Expose that gives p another number at ingress nodes. It
// stands beside the port's own entry.
func ServedAsEntry(p Port, number int) string { return servedAsPrefix(p) + strconv.Itoa(number) }

func servedAsPrefix(p Port) string { return strconv.Itoa(p.Number) + "/" + p.Proto + " as " }

// ServedAs returns a public port with the number that it has at ingress nodes.
func ServedAs(spec *appspec.Spec, p Port) Port {
	prefix := servedAsPrefix(p)
	for _, word := range spec.Expose {
		if number, ok := strings.CutPrefix(word, prefix); ok {
			if outer, ok := ParsePort(number + "/" + p.Proto); ok {
				return Port{outer.Number, p.Proto, p.Public}
			}
		}
	}
	return p
}

// PublicPorts returns an instance's public ports in the spec's order, without duplicates. A private instance has none.
func PublicPorts(spec *appspec.Spec) []Port {
	if spec.Private {
		return nil
	}
	return MarkedPorts(spec)
}

// MarkedPorts returns the ports that a spec's release marks as public, also while its owner keeps the instance private.
func MarkedPorts(spec *appspec.Spec) (out []Port) {
	for _, word := range spec.Expose[:min(len(spec.Expose), maxExposed)] {
		if p, ok := ParsePort(word); ok && p.Public && !slices.Contains(out, p) {
			out = append(out, p)
		}
	}
	return out
}

// ShownPorts returns Spec.Expose as it takes effect.
func ShownPorts(spec *appspec.Spec) []string {
	if !spec.Private {
		return spec.Expose
	}
	var words []string
	for _, word := range spec.Expose {
		if p, ok := ParsePort(word); ok {
			words = append(words, Port{Number: p.Number, Proto: p.Proto}.String())
		}
	}
	return words
}

// IsPublic reports whether a port of an instance is public.
func IsPublic(spec *appspec.Spec, proto string, number int) bool {
	return !spec.Private && IsMarked(spec, proto, number)
}

// IsMarked reports whether a port is one of the MarkedPorts.
func IsMarked(spec *appspec.Spec, proto string, number int) bool {
	return slices.ContainsFunc(MarkedPorts(spec), func(p Port) bool { return p.Proto == proto && p.Number == number })
}

// SiteTLSPort is the TCP port at which a confidential guest ends the TLS of its site.
const SiteTLSPort = 65443

// SitePort returns the port of an instance's site, which is its first public TCP port.
func SitePort(spec *appspec.Spec) (Port, bool) {
	return lists.Find(PublicPorts(spec), func(p Port) bool { return p.Proto == "tcp" })
}

// RawPorts returns the public ports whose bytes reach the app unchanged. The site of a confidential instance is
// not among them, because its hosts could then read plain HTTP.
func RawPorts(spec *appspec.Spec) []Port {
	site, _ := SitePort(spec)
	return slices.DeleteFunc(PublicPorts(spec), func(p Port) bool { return p == site && spec.IsConfidential() })
}

// IngressPorts returns the ports of a guest that an ingress may connect to.
func IngressPorts(spec *appspec.Spec) []Port {
	if !spec.IsConfidential() {
		return appendDomainPorts(RawPorts(spec), spec)
	}
	if _, hasSite := SitePort(spec); hasSite {
		return append(RawPorts(spec), Port{Number: SiteTLSPort, Proto: "tcp", Public: true})
	}
	return RawPorts(spec)
}

// Place is where a replica runs.
type Place struct {
	Slot int
	Node stmt.Key
}

// Serving returns the places of the ready replicas whose claims count. For each slot, the latest is
// first.
func Serving(s Claims, spec appspec.Spec) []Place { return placesOf(s, spec, true) }

// NotServing is like Serving for replicas that are not ready: they are starting, or too busy to pass a
// health check.
func NotServing(s Claims, spec appspec.Spec) []Place { return placesOf(s, spec, false) }

func placesOf(s Claims, spec appspec.Spec, ready bool) (out []Place) {
	for _, c := range countingClaims(s, spec) {
		if c.Ready == ready {
			out = append(out, Place{c.Slot, c.Node})
		}
	}
	return out
}
