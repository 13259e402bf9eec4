package dns

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/miekg/dns"
)

// zoneBuilder derives a new zone from an existing one.
type zoneBuilder struct {
	zone
	names    mapEditor[*node]
	pointers mapEditor[[]dns.RR]
}

func (z *zone) newBuilder() *zoneBuilder {
	c := &zoneBuilder{zone: *z}
	c.names.table, c.pointers.table = &c.zone.names, &c.zone.pointers
	return c
}

// absoluteName returns the canonical form of a name that is relative to the zone. It rejects a
// leading underscore, which is reserved for services.
func (z *zone) absoluteName(name string) (string, error) {
	full := dns.CanonicalName(name + "." + z.apex)
	if _, ok := dns.IsDomainName(full); !ok || name == "" || name[0] == '_' || strings.HasSuffix(name, ".") || strings.ContainsAny(name, `\ `) {
		return "", fmt.Errorf("%.80q is not a valid name", name)
	}
	return full, nil
}

// validateName checks n and returns its canonical, absolute name.
func (z *zone) validateName(n Name) (string, error) {
	name, err := z.absoluteName(n.Name)
	if err != nil {
		return "", err
	}
	if len(n.Targets) > maxTargets || len(n.Services) > maxServices {
		return "", fmt.Errorf("%q has %d targets and %d services, the limits are %d and %d", n.Name, len(n.Targets), len(n.Services), maxTargets, maxServices)
	}
	seen := make(map[string]bool, len(n.Services))
	for _, s := range n.Services {
		label := dns.CanonicalName(s.Label)
		if _, ok := dns.IsDomainName(label + name); !ok || !strings.HasPrefix(label, "_") || strings.Count(label, ".") != 2 || strings.ContainsAny(label, `\ `) {
			return "", fmt.Errorf("%.80q is not a valid service label", s.Label)
		}
		if seen[label] {
			return "", fmt.Errorf("service %q of %q is given twice", s.Label, n.Name)
		}
		seen[label] = true
	}
	return name, nil
}

// addName adds a validated name that the zone does not contain yet.
func (c *zoneBuilder) addName(n Name, name string) {
	at := node{explicit: true}
	for _, t := range n.Targets {
		a, aaaa := addressRecords(name, t)
		at.a, at.aaaa = append(at.a, a...), append(at.aaaa, aaaa...)
	}
	c.setRecords(name, at)
	c.addPointers(n, name)
	for _, s := range n.Services {
		full := dns.CanonicalName(s.Label + "." + name)
		at := node{explicit: true, extra: map[string][]dns.RR{}}
		for _, t := range n.Targets {
			if host, err := c.absoluteName(t.Host); err == nil {
				at.srv = append(at.srv, &dns.SRV{Hdr: recordHeader(full, dns.TypeSRV), Weight: 1, Port: s.Port, Target: host})
				a, aaaa := addressRecords(host, t)
				at.extra[host] = append(a, aaaa...)
			} // a target without a host name gets no SRV record
		}
		c.setRecords(full, at)
	}
}

func (c *zoneBuilder) removeName(n Name, name string) {
	for _, s := range n.Services {
		c.clearRecords(dns.CanonicalName(s.Label + "." + name))
	}
	for _, rev := range c.reverseNames(n, name) {
		if rrs := c.pointers.get(rev); rrs != nil && rrs[0].(*dns.PTR).Ptr == name {
			c.pointers.remove(rev)
		}
	}
	c.clearRecords(name)
}

// setRecords stores the records of a name, and creates its missing parents.
func (c *zoneBuilder) setRecords(name string, at node) {
	if old := c.names.get(name); old != nil {
		at.children = old.children
		c.names.set(name, &at)
		return
	}
	c.names.set(name, &at)
	for up := parentName(name); ; up = parentName(up) {
		next := node{children: 1}
		old := c.names.get(up)
		if old != nil {
			next = *old
			next.children++
		}
		c.names.set(up, &next)
		if old != nil {
			return
		}
	}
}

// clearRecords removes the records of a name. It also removes the name and its parents if they have
// neither records nor children.
func (c *zoneBuilder) clearRecords(name string) {
	next := node{children: c.names.get(name).children}
	for next.children == 0 && !next.explicit {
		c.names.remove(name)
		name = parentName(name)
		next = *c.names.get(name)
		next.children--
	}
	c.names.set(name, &next)
}

// parentName strips the first label of a name below the apex.
func parentName(name string) string {
	at, _ := dns.NextLabel(name, 0)
	return name[at:]
}

func addressRecords(name string, t Target) (a, aaaa []dns.RR) {
	if t.Addr4.Is4() {
		a = []dns.RR{&dns.A{Hdr: recordHeader(name, dns.TypeA), A: t.Addr4.AsSlice()}}
	}
	if t.Addr6.Is6() {
		aaaa = []dns.RR{&dns.AAAA{Hdr: recordHeader(name, dns.TypeAAAA), AAAA: t.Addr6.AsSlice()}}
	}
	return a, aaaa
}

// addPointers adds PTR records for the addresses of a target's own name. If two names share an
// address, the one added last wins.
func (c *zoneBuilder) addPointers(n Name, name string) {
	for _, rev := range c.reverseNames(n, name) {
		c.pointers.set(rev, []dns.RR{&dns.PTR{Hdr: recordHeader(rev, dns.TypePTR), Ptr: name}})
	}
}

// reverseNames returns the reverse names of the targets whose Host is name.
func (c *zoneBuilder) reverseNames(n Name, name string) (out []string) {
	for _, t := range n.Targets {
		if host, err := c.absoluteName(t.Host); err != nil || host != name {
			continue
		}
		for _, a := range []netip.Addr{t.Addr4, t.Addr6} {
			// ReverseAddr fails only for an unset address.
			if rev, err := dns.ReverseAddr(a.String()); err == nil {
				out = append(out, rev)
			}
		}
	}
	return out
}
