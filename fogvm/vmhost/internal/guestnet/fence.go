package guestnet

import (
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/miekg/dns"

	"github.com/formthefog/formation/internal/fence"
)

// maxLookups is how many results of lookups a Fence remembers. They do not expire, because programs cache them for any time.
const maxLookups = 512

// Lookup is an address that the guest has got for a listed name.
type Lookup struct {
	Name string     `json:"name"`
	Addr netip.Addr `json:"addr"`
}

// Fence enforces the owner's list of destinations, which only narrows the operator's rules. It outlives a Network. The zero
// value allows everything.
type Fence struct {
	// OnRefusal, if not nil, gets each name or address that is refused. The guest chooses the text. It must not block.
	OnRefusal func(what string)

	mu      sync.Mutex
	egress  fence.Egress
	lookups []Lookup // oldest first
	flows   map[*fencedFlow]struct{}
}

// fencedFlow is an open connection, with the reasons for which a list may allow it.
type fencedFlow struct {
	to    netip.Addr
	names []string // that led to the address
	end   func()
	// mustName is true for a web server that only a name allows. Such an address often serves strangers' sites too.
	mustName bool
}

func (c *fencedFlow) isAllowedBy(e fence.Egress) bool {
	return e.AllowsAddr(c.to) || slices.ContainsFunc(c.names, e.AllowsName)
}

// Set replaces the list, and ends the flows that it does not allow.
func (f *Fence) Set(e fence.Egress) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.egress = e
	for c := range f.flows {
		if !c.isAllowedBy(e) {
			c.end()
		}
	}
}

// Lookups returns what another Fence must Remember when the guest moves there.
func (f *Fence) Lookups() []Lookup {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.lookups)
}

// Remember adds the results of lookups.
func (f *Fence) Remember(found ...Lookup) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range found {
		if f.egress != fence.Any && f.egress.AllowsName(l.Name) {
			f.lookups = append(slices.DeleteFunc(f.lookups, func(o Lookup) bool { return o == l }), l)
			f.lookups = f.lookups[max(0, len(f.lookups)-maxLookups):]
		}
	}
}

// rememberAnswer also covers the names to which a listed one leads by CNAME.
func (f *Fence) rememberAnswer(m *dns.Msg) {
	for _, record := range m.Answer {
		var a netip.Addr
		switch record := record.(type) {
		case *dns.A:
			a, _ = netip.AddrFromSlice(record.A.To4())
		case *dns.AAAA:
			a, _ = netip.AddrFromSlice(record.AAAA)
		}
		if a.IsValid() {
			f.Remember(Lookup{dns.CanonicalName(m.Question[0].Name), a})
		}
	}
}

func (f *Fence) report(what string) {
	if f.OnRefusal != nil {
		f.OnRefusal(what)
	}
}

func (f *Fence) allowsQuery(name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	isAllowed := f.egress.AllowsName(name)
	if !isAllowed && !strings.HasSuffix(name, ".arpa.") { // servers look their clients up unasked
		f.report(strings.TrimSuffix(name, "."))
	}
	return isAllowed
}

// open returns nil for a flow that the list refuses. Otherwise Set may call end, until close.
func (f *Fence) open(network string, to netip.AddrPort, end func()) *fencedFlow {
	f.mu.Lock()
	defer f.mu.Unlock()
	c, isWeb := &fencedFlow{to: to.Addr(), end: end}, to.Port() == httpPort || to.Port() == httpsPort
	c.mustName = isWeb && !f.egress.AllowsAddr(c.to)
	for _, l := range f.lookups {
		if l.Addr == c.to && (!isWeb || c.mustName && network == "tcp") { // nobody reads the name in QUIC, or in a flow to a listed network
			c.names = append(c.names, l.Name)
		}
	}
	if !c.isAllowedBy(f.egress) {
		f.report(to.String() + "/" + network)
		return nil
	}
	if f.flows == nil {
		f.flows = map[*fencedFlow]struct{}{}
	}
	f.flows[c] = struct{}{}
	return c
}

// allowsSite reports whether a flow may ask for the site with this name.
func (f *Fence) allowsSite(c *fencedFlow, name string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if c.names = []string{name}; c.isAllowedBy(f.egress) {
		return true
	}
	if name == "" {
		name = "a site without a name"
	}
	f.report(name + " at " + c.to.String())
	return false
}

func (f *Fence) close(c *fencedFlow) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.flows, c)
}
