package publicsites

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	ma "github.com/multiformats/go-multiaddr"

	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/cmd/internal/protocol/siteurls"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/wg/ingress"
)

// How long a lookup is cached if the name resolves to this node, and if not; the size of the cache.
const (
	ownNameTTL     = 5 * time.Minute
	foreignNameTTL = time.Second
	maxCachedNames = 4096
)

// siteResolver resolves the names of sites and caches the results.
type siteResolver struct {
	lookup  func(ctx context.Context, name string) ([]netip.Addr, error)
	own     func() []netip.Addr // addresses of this node
	domains []string            // the operator's domains, which are meant to resolve to this node
	proxies []netip.Prefix      // trusted ones, which pass requests on to this node
	// isOwnDomain reports whether an owner's domain is served here. It may be nil.
	isOwnDomain func(name string) bool

	mu    sync.Mutex
	cache map[string]cachedLookup
}

type cachedLookup struct {
	at    []netip.Addr
	err   error
	until time.Time
}

func (n *siteResolver) resolveName(ctx context.Context, name string) ([]netip.Addr, error) {
	n.mu.Lock()
	entry, ok := n.cache[name]
	n.mu.Unlock()
	if ok && time.Now().Before(entry.until) {
		return entry.at, entry.err
	}
	entry = cachedLookup{until: time.Now().Add(foreignNameTTL)}
	entry.at, entry.err = n.lookup(ctx, strings.Replace(name, "*", "any-name", 1)) // a resolver refuses a wildcard
	for i, a := range entry.at {
		entry.at[i] = a.Unmap().WithZone("")
	}
	if n.includesOwnAddress(entry.at) {
		entry.until = time.Now().Add(ownNameTTL)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.cache == nil || len(n.cache) >= maxCachedNames {
		n.cache = map[string]cachedLookup{}
	}
	n.cache[name] = entry
	return entry.at, entry.err
}

// forgetOlder drops a lookup that is older than foreignNameTTL, so that an owner sees a record that has just changed.
func (n *siteResolver) forgetOlder(name string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if left := time.Until(n.cache[name].until); left > foreignNameTTL && left < ownNameTTL-foreignNameTTL {
		delete(n.cache, name)
	}
}

func (n *siteResolver) includesOwnAddress(at []netip.Addr) bool {
	own := n.own()
	return slices.ContainsFunc(at, func(a netip.Addr) bool { return slices.Contains(own, a) })
}

// checkResolvesHere implements ingress.CertConfig.Leads.
func (n *siteResolver) checkResolvesHere(ctx context.Context, name string) error {
	at, err := n.resolveName(ctx, name)
	own := n.own()
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", ingress.ErrResolvesElsewhere, err)
	case n.includesOwnAddress(at), n.isProxied(ctx, name):
		return nil
	case n.isMeantForHere(name) && slices.ContainsFunc(at, isWithin(config.CloudflareNetworks)):
		return fmt.Errorf("%w: it resolves to Cloudflare's proxy; turn that off, or give this node the setting ingress-trusted-proxy=cloudflare",
			ingress.ErrResolvesElsewhere)
	case !slices.ContainsFunc(own, isPublic) && slices.ContainsFunc(at, isPublic) && n.isMeantForHere(name):
		// A node behind a NAT may not know its public address.
		return nil
	}
	return fmt.Errorf("%w: it resolves to %s, and this node is at %s", ingress.ErrResolvesElsewhere, formatAddrs(at), cmp.Or(formatAddrs(own), "no address"))
}

func (n *siteResolver) isMeantForHere(name string) bool {
	return n.isInOperatorDomain(name) || n.isOwnDomain != nil && n.isOwnDomain(name)
}

// isProxied implements ingress.CertConfig.IsProxied.
func (n *siteResolver) isProxied(ctx context.Context, name string) bool {
	if len(n.proxies) == 0 || !n.isMeantForHere(name) {
		return false
	}
	at, err := n.resolveName(ctx, name)
	return err == nil && !n.includesOwnAddress(at) && slices.ContainsFunc(at, isWithin(n.proxies))
}

func isWithin(networks []netip.Prefix) func(netip.Addr) bool {
	return func(a netip.Addr) bool {
		return slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(a) })
	}
}

// divideAddresses returns what a name resolves to, and the part that leads to this node. Behind a NAT, that may be any
// public address.
func (n *siteResolver) divideAddresses(ctx context.Context, name string) (all, here []netip.Addr) {
	all, err := n.resolveName(ctx, name)
	if err != nil { // checkResolvesHere reports it
		return nil, nil
	}
	own := n.own()
	isBehindNAT := !slices.ContainsFunc(own, isPublic) && !n.includesOwnAddress(all)
	return all, lists.Filter(all, func(a netip.Addr) bool {
		return slices.Contains(own, a) || isWithin(n.proxies)(a) || isBehindNAT && isPublic(a)
	})
}

func (n *siteResolver) isInOperatorDomain(name string) bool {
	return slices.ContainsFunc(n.domains, func(d string) bool { return name == d || strings.HasSuffix(name, "."+d) })
}

func formatAddrs(at []netip.Addr) string {
	const most = 4
	words := lists.Map(at[:min(len(at), most)], netip.Addr.String)
	if len(at) > most {
		words = append(words, "…")
	}
	return strings.Join(words, ", ")
}

var carrierNATPrefix = netip.MustParsePrefix("100.64.0.0/10")

func isPublic(a netip.Addr) bool {
	return a.IsGlobalUnicast() && !a.IsPrivate() && !carrierNATPrefix.Contains(a)
}

// ownAddresses returns the addresses that the operator gave, that peers see, and that the host's
// interfaces have. Public addresses come first.
func ownAddresses(given []string, seen func() []string) []netip.Addr {
	var out []netip.Addr
	add := func(ip net.IP) {
		if a, ok := netip.AddrFromSlice(ip); ok && !slices.Contains(out, a.Unmap()) {
			out = append(out, a.Unmap())
		}
	}
	for _, g := range given {
		add(net.ParseIP(g))
	}
	for _, s := range seen() {
		m, err := ma.NewMultiaddr(s)
		if err != nil {
			continue
		}
		if a, ok := siteurls.DirectIP(m); ok {
			add(a.AsSlice())
		}
	}
	// After an error the other sources still apply.
	interfaces, _ := net.InterfaceAddrs()
	for _, i := range interfaces {
		if n, ok := i.(*net.IPNet); ok {
			add(n.IP)
		}
	}
	slices.SortStableFunc(out, func(a, b netip.Addr) int {
		return cmp.Compare(rankAddress(a), rankAddress(b))
	})
	return out
}

func rankAddress(a netip.Addr) int {
	switch {
	case isPublic(a):
		return 0
	case a.IsLoopback() || a.IsLinkLocalUnicast():
		return 2
	}
	return 1
}
