// Package siteurls derives the public URLs of instances from the records of ingress nodes. It asks no ingress, so a
// URL may not answer yet.
package siteurls

import (
	"cmp"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"

	ma "github.com/multiformats/go-multiaddr"
	manet "github.com/multiformats/go-multiaddr/net"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
)

// ingressRecord describes an ingress as its node record publishes it.
type ingressRecord struct {
	node        stmt.Key
	domain      string // may be empty
	address     string // of the host; empty if unknown
	http, https int    // 0 if not served
	low, high   int
	labels      map[string]string
}

// parseIngressRecord reads a node record and reports whether the node is an ingress. It ignores
// invalid ports and domains, because a node can publish anything.
func parseIngressRecord(n *crdt.Node) (ingressRecord, bool) {
	shared, ok := n.Labels[nodelabel.Ingress]
	if !ok {
		return ingressRecord{}, false
	}
	f := ingressRecord{
		node: n.Key, labels: n.Labels, address: externalAddress(n.Addrs),
		http: parsePort(n.Labels[nodelabel.IngressHTTP]), https: parsePort(n.Labels[nodelabel.IngressHTTPS]),
	}
	if shared != nodelabel.NoDomain && nodelabel.IsValidDomain(shared) {
		f.domain = shared
	}
	if low, high, err := nodelabel.ParsePorts(n.Labels[nodelabel.IngressPorts]); err == nil {
		f.low, f.high = low, high
	}
	return f, true
}

// IsIngress reports whether a node declares itself an ingress.
func IsIngress(n *crdt.Node) bool {
	_, ok := n.Labels[nodelabel.Ingress]
	return ok
}

func parsePort(word string) int {
	n, err := strconv.Atoi(word)
	if err != nil || n < 1 || n > 65535 {
		return 0
	}
	return n
}

// externalAddress returns the first public IP address in addrs, or else the first IP address.
func externalAddress(addrs []string) string {
	var first netip.Addr
	for _, a := range addrs {
		m, err := ma.NewMultiaddr(a)
		if err != nil {
			continue
		}
		at, ok := DirectIP(m)
		if !ok {
			continue
		}
		if manet.IsPublicAddr(m) {
			return at.String()
		}
		if !first.IsValid() {
			first = at
		}
	}
	if !first.IsValid() {
		return ""
	}
	return first.String()
}

// maxURLs limits the URLs of an instance, because any node can declare itself an ingress.
const maxURLs = 64

// ofView returns the public URLs by instance ID, derived from the records of ingress nodes. An
// ingress without a domain uses the network's zone. The same view gives the same result on every
// node. A site's URL uses the name that contains its owner. Names and ports that several instances
// compete for are omitted, because each ingress decides which instance gets them.
func ofView(s *crdt.View, zone string) map[string][]api.PublicURL {
	return OfSpecs(func() []appspec.Spec {
		specs := slices.Clone(s.Instances())
		for i := range specs {
			specs[i] = reach.WithExpectedPorts(s, specs[i])
			specs[i].Domains = reach.ServedDomains(s, specs[i])
		}
		return specs
	}, s.Nodes(), zone)
}

// OfSpecs is ofView for specs that need not be signed yet. It calls instances only if there is an ingress.
func OfSpecs(instances func() []appspec.Spec, nodes []crdt.Node, zone string) map[string][]api.PublicURL {
	var fronts []ingressRecord
	for i := range nodes {
		if f, ok := parseIngressRecord(&nodes[i]); ok {
			fronts = append(fronts, f)
		}
	}
	slices.SortFunc(fronts, func(a, b ingressRecord) int { return a.node.Compare(b.node) })
	out := map[string][]api.PublicURL{}
	if len(fronts) == 0 {
		return out
	}
	specs := instances()
	wanted := countDemand(specs)
	for i := range specs {
		site, ports := wanted.uncontestedRoutes(&specs[i])
		by := map[string]*api.PublicURL{}
		for _, f := range fronts {
			if !nodelabel.ServesSite(f.labels, &specs[i]) {
				continue
			}
			for _, u := range f.instanceURLs(&specs[i], site, ports, zone) {
				by[u] = cmp.Or(by[u], &api.PublicURL{URL: u, Addresses: []string{}})
				f.addTo(by[u])
			}
			for _, u := range f.domainURLs(&specs[i], wanted) {
				by[u] = cmp.Or(by[u], &api.PublicURL{URL: u, Addresses: []string{}, Own: true})
				f.addTo(by[u])
			}
		}
		all := slices.SortedFunc(maps.Values(by), func(a, b *api.PublicURL) int { return cmp.Compare(a.URL, b.URL) })
		for _, u := range all[:min(len(all), maxURLs)] {
			out[specs[i].ID] = append(out[specs[i].ID], *u)
		}
	}
	return out
}

// demand counts how many instances ask for each name and each port.
type demand struct {
	names map[ownedName]int
	ports map[reach.Port]int
	hosts map[string]stmt.Key // the only owner who claims an own domain; zero if several do
}

type ownedName struct {
	owner stmt.Key
	name  string
}

func countDemand(specs []appspec.Spec) demand {
	w := demand{map[ownedName]int{}, map[reach.Port]int{}, map[string]stmt.Key{}}
	for i := range specs {
		for _, r := range domain.Rules(specs[i].Domains) {
			owner, isClaimed := w.hosts[r.Host]
			w.hosts[r.Host] = specs[i].Owner
			if isClaimed && owner != specs[i].Owner {
				w.hosts[r.Host] = stmt.Key{}
			}
		}
		w.names[ownedName{specs[i].Owner, specs[i].Name}]++
		for _, p := range reach.RawPorts(&specs[i]) {
			w.ports[reach.ServedAs(&specs[i], p)]++
		}
	}
	return w
}

// uncontestedRoutes reports whether the instance has a site whose name no other instance asks for,
// and returns the ports that no other instance asks for.
func (w demand) uncontestedRoutes(spec *appspec.Spec) (site bool, ports []reach.Port) {
	_, site = reach.SitePort(spec)
	site = site && spec.Name != "" && w.names[ownedName{spec.Owner, spec.Name}] == 1
	for _, p := range reach.RawPorts(spec) {
		if p = reach.ServedAs(spec, p); w.ports[p] == 1 {
			ports = append(ports, p)
		}
	}
	return site, ports
}

func (f *ingressRecord) addTo(u *api.PublicURL) {
	u.Nodes = append(u.Nodes, f.node)
	if f.address != "" {
		u.Addresses = append(u.Addresses, f.address)
	}
}

func (f *ingressRecord) instanceURLs(spec *appspec.Spec, site bool, ports []reach.Port, zone string) (out []string) {
	name := spec.Name + "." + names.Label(spec.Owner) + "." + cmp.Or(f.domain, zone)
	switch {
	case !site, spec.IsConfidential() && f.https == 0:
	case f.https != 0:
		out = append(out, "https://"+hostPort(name, f.https, 443))
	case f.http != 0:
		out = append(out, "http://"+hostPort(name, f.http, 80))
	}
	host := f.address
	if f.domain != "" && spec.Name != "" {
		host = name
	}
	for _, p := range ports {
		if host != "" && p.Number >= f.low && p.Number <= f.high {
			out = append(out, p.Proto+"://"+hostPort(host, p.Number, 0))
		}
	}
	return out
}

// domainURLs returns the URLs of the own domains that lead to the app, and that no other owner claims.
func (f *ingressRecord) domainURLs(spec *appspec.Spec, wanted demand) (out []string) {
	for _, r := range domain.Rules(spec.Domains) {
		switch {
		case r.IsWildcard() || reach.DomainPort(spec, r) == 0 || wanted.hosts[r.Host] != spec.Owner:
		case f.https != 0:
			out = append(out, "https://"+hostPort(r.Host, f.https, 443)+r.Path)
		case f.http != 0 && !spec.IsConfidential():
			out = append(out, "http://"+hostPort(r.Host, f.http, 80)+r.Path)
		}
	}
	return out
}

// hostPort joins host and port, but omits the port if it is the scheme's default.
func hostPort(host string, port, own int) string {
	if port == own {
		return host
	}
	return net.JoinHostPort(host, strconv.Itoa(port))
}

// DirectIP returns the IP address in a multiaddr. It reports false for the address of a relay.
func DirectIP(m ma.Multiaddr) (netip.Addr, bool) {
	_, noCircuit := m.ValueForProtocol(ma.P_CIRCUIT)
	ip, err := manet.ToIP(m)
	a, ok := netip.AddrFromSlice(ip)
	return a.Unmap(), ok && err == nil && noCircuit != nil
}

// Cache returns a function that lists an instance's public URLs. It computes the URLs of all
// instances once per view, because a list of instances asks for each one. Callers must not modify the result.
func Cache(zone string) func(*crdt.View, string) []api.PublicURL {
	var mu sync.Mutex
	var of *crdt.View
	var known map[string][]api.PublicURL
	return func(v *crdt.View, id string) []api.PublicURL {
		mu.Lock()
		defer mu.Unlock()
		if v != of {
			of, known = v, ofView(v, zone)
		}
		return known[id]
	}
}
