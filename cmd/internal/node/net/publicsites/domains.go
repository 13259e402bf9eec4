package publicsites

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/net/routes"
	"github.com/formthefog/formation/cmd/internal/node/net/sitedns"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitecert"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg/ingress"
)

// siteNames is what an ingress knows about names besides the view: their holders, proofs and addresses.
type siteNames struct {
	resolver    *siteResolver
	prover      *sitedns.Prover
	dialer      ingress.Dialer
	holdersFile string
	holders     routes.Holders
	isSaved     bool // the file has the holders
	http, https netip.AddrPort
	applied     atomic.Pointer[appliedRoutes]
}

// appliedRoutes is what the ingress serves, and what that was derived from.
type appliedRoutes struct {
	routes.Table
	view     *crdt.View
	proofs   uint64 // the prover's version
	replaced chan struct{}
}

func (s *Server) openNames(c ingress.Config) {
	server, _ := s.cfg.Settings.ResolverAddress()
	dns := sitedns.NewResolver(server)
	n := &siteNames{
		dialer: c.Dialer, holdersFile: filepath.Join(s.cfg.Settings.Data, "ingress") + "/holders.json",
		isSaved: true, http: listenAddress(c.HTTP), https: listenAddress(c.HTTPS),
	}
	n.applied.Store(&appliedRoutes{replaced: make(chan struct{})})
	n.resolver = &siteResolver{
		lookup: dns.LookupAddresses, proxies: c.TrustedProxies,
		own:     func() []netip.Addr { return ownAddresses(s.cfg.Settings.IngressAddress, s.cfg.Peers.Addrs) },
		domains: s.cfg.Settings.IngressDomain, isOwnDomain: func(name string) bool { return !n.applied.Load().OwnHosts[name].IsZero() },
	}
	n.prover = sitedns.NewProver(sitedns.Config{
		LookupTXT: dns.LookupTXT, File: filepath.Join(s.cfg.Settings.Data, "ingress") + "/proofs.json",
		OnChange: func() { wakeup.Send(s.rebuild) }, Logger: s.cfg.Logger,
	})
	var err error
	if n.holders, err = routes.LoadHolders(n.holdersFile); err != nil {
		s.cfg.Logger.Warn("cannot read which instances hold names and ports; assigning them again", "err", err)
	}
	s.names = n
}

func listenAddress(l net.Listener) netip.AddrPort {
	if l == nil {
		return netip.AddrPort{}
	}
	return l.Addr().(*net.TCPAddr).AddrPort()
}

// buildRoutes stores the holders before the ingress serves them. Call markApplied once it does.
func (s *Server) buildRoutes(view *crdt.View, c routes.Config) *appliedRoutes {
	n := s.names
	next := &appliedRoutes{view: view, proofs: n.prover.Version(), replaced: make(chan struct{})}
	c.Holders, c.CheckProof = n.holders, n.prover.Check
	next.Table = routes.BuildTable(view, c)
	if len(view.Instances()) == 0 {
		return next // a node that has lost its state keeps holders and proofs until it has the state again
	}
	n.prover.Set(next.Proofs)
	if !n.isSaved || !maps.Equal(n.holders, next.Holders) {
		err := next.Holders.Save(n.holdersFile)
		if err != nil && n.isSaved {
			s.cfg.Logger.Warn("cannot store which instances hold names and ports", "err", err)
		}
		n.holders, n.isSaved = next.Holders, err == nil
	}
	return next
}

func (n *siteNames) markApplied(r *appliedRoutes) { close(n.applied.Swap(r).replaced) }

// awaitRoutes returns the routes once they reflect a generation of an instance and the present proofs, or ctx ends.
func (n *siteNames) awaitRoutes(ctx context.Context, id string, generation uint64) (*appliedRoutes, uint64) {
	for proofs := n.prover.Version(); ; {
		r, spec := n.applied.Load(), appspec.Spec{}
		if r.view != nil {
			spec, _ = r.view.Instance(id)
		}
		if spec.Generation >= generation && r.proofs >= proofs {
			return r, spec.Generation
		}
		if !wakeup.Wait(ctx, r.replaced) {
			return r, spec.Generation
		}
	}
}

// How long an answer about sites waits for proofs, and in all.
const proofsWait, sitesWait = 4 * time.Second, 8 * time.Second

// Describe implements api.Config.Sites.
func (s *Server) Describe(ctx context.Context, id string) api.Sites {
	spec, _ := s.cfg.State.View().Instance(id)
	n := s.names
	ctx, cancel := context.WithTimeout(ctx, sitesWait)
	defer cancel()
	early, cancelEarly := context.WithTimeout(ctx, proofsWait)
	defer cancelEarly()
	var checks sync.WaitGroup
	r, _ := n.awaitRoutes(early, id, spec.Generation)
	for _, site := range r.Names[id] {
		if site.NeedsProof || site.Own && site.State == api.SiteTaken {
			checks.Go(func() { n.prover.Recheck(early, site.Host) })
		}
	}
	checks.Wait()
	out := api.Sites{Greets: true, Addresses: n.listAddresses(s.cfg.Settings.IngressAddress), HTTPPort: int(n.http.Port()), HTTPSPort: int(n.https.Port())}
	r, out.Generation = n.awaitRoutes(ctx, id, spec.Generation)
	if r.view != nil {
		out.Sealed = sitecert.CountChanges(r.view, spec.Owner)
	}
	out.Sites = slices.Clone(r.Names[id])
	for i := range out.Sites {
		if site := &out.Sites[i]; site.Own && site.State == api.SiteServed {
			checks.Go(func() { s.inspectDomain(ctx, site) })
			checks.Go(func() { site.PortProblem = findPortProblem(ctx, n.dialer, r.Sites[site.Host+site.Path]) })
		} else if site.Own && site.State != api.SiteRefused { // an owner without a proof does not learn the addresses
			checks.Go(func() { site.LeadsHere = n.resolver.checkResolvesHere(ctx, site.Host) == nil })
		}
	}
	checks.Wait()
	return out
}

// inspectDomain adds the state of a served domain's address records and certificate.
func (s *Server) inspectDomain(ctx context.Context, site *api.Site) {
	s.names.resolver.forgetOlder(site.Host)
	if err := s.names.resolver.checkResolvesHere(ctx, site.Host); err != nil {
		site.DNSProblem = err.Error()
	}
	site.LeadsHere = site.DNSProblem == ""
	site.Addresses, site.OwnAddresses = s.names.resolver.divideAddresses(ctx, site.Host)
	if s.certificates == nil {
		return
	}
	switch expires, err := s.proxy.CheckCertificate(ctx, site.Host); {
	case !expires.IsZero():
		site.Certificate, site.Expires = api.CertificateValid, expires.UTC()
	case err == nil || errors.Is(err, ingress.ErrResolvesElsewhere):
		site.Certificate = api.CertificateWaiting
	default:
		site.Certificate, site.CertificateProblem = api.CertificateFailed, err.Error()
	}
}

// A host may learn a domain later than the ingress, and opens its port only then.
const portAttempts, portPause = 4, 500 * time.Millisecond

// findPortProblem returns "" if a ready replica accepts a connection, or if none is ready. It skips
// a confidential site, whose guest accepts connections in place of the app.
func findPortProblem(ctx context.Context, dialer ingress.Dialer, s ingress.Service) string {
	ready := slices.DeleteFunc(slices.Clone(s.Replicas), func(r ingress.Replica) bool { return r.NotReady || r.Gone })
	if len(ready) == 0 || s.PassThrough {
		return ""
	}
	for attempt := range portAttempts {
		if attempt > 0 && !wakeup.Sleep(ctx, portPause) {
			break
		}
		if c, err := dialer.Dial(ctx, ready[attempt%len(ready)].ID, "tcp", s.Port); err == nil {
			_ = c.Close() // nothing was sent
			return ""
		}
	}
	return fmt.Sprintf("nothing answers on port %d of the instance", s.Port)
}

// listAddresses returns the addresses that the operator gave, or else the best one of this node.
func (n *siteNames) listAddresses(given []string) []string {
	if len(given) > 0 {
		return given
	}
	own := n.resolver.own()
	for _, l := range []netip.AddrPort{n.https, n.http} {
		if at := l.Addr().Unmap(); at.IsValid() && !at.IsUnspecified() && (!at.IsPrivate() || len(own) == 0 || !isPublic(own[0])) {
			return []string{at.String()}
		}
	}
	if len(own) == 0 {
		return nil
	}
	at := slices.IndexFunc(own, func(a netip.Addr) bool { return a.Is4() && rankAddress(a) == rankAddress(own[0]) })
	return []string{own[max(at, 0)].String()}
}
