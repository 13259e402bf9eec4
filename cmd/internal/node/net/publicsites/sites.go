// Package publicsites runs the ingress of a node. It keeps routes and certificates in line with the state, and tells
// owners how their domains fare.
//
// Guarantees: a node that has left its network serves nothing. Package routes decides who gets a name.
package publicsites

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/cmd/internal/node/net/routes"
	"github.com/formthefog/formation/cmd/internal/node/net/sitelog"
	"github.com/formthefog/formation/cmd/internal/node/self/identity"
	"github.com/formthefog/formation/cmd/internal/node/self/serving"
	"github.com/formthefog/formation/cmd/internal/node/self/terms"
	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/statesync"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg/ingress"
)

// Server runs the ingress of a node.
type Server struct {
	cfg          Config
	proxy        *ingress.Ingress
	certificates *ingress.Certificates             // nil without HTTPS
	given        map[givenVersion]*tls.Certificate // for syncRoutes; a damaged one is nil
	listeners    []net.Listener
	routes       routes.Config
	names        *siteNames
	challenges   *challengeExchange // nil without an ACME authority
	chains       *publicChains
	rebuild      chan struct{} // wake-up: the published ticket or a proof has changed
	ended        chan struct{} // closed when Run returns
}

// Config has the dependencies of a Server.
type Config struct {
	Settings  config.Config
	Identity  *identity.Identity
	State     *statesync.Replica
	Terms     *terms.Terms
	Ticket    *identity.PublishedTicket
	Peers     serving.Streams
	Dialer    ingress.Dialer
	Visitors  int // requests at once
	IsCrowded func(open int) bool
	OnLimit   func(instance, limit string)
	Live      func(node stmt.Key) string                       // see reconcile.Prober.Live
	Listen    func(flag, address string) (net.Listener, error) // flag has set the address
	AccessLog *sitelog.Log                                     // may be nil
	Logger    *slog.Logger
}

// New opens the listeners. Close releases them.
func New(c Config) (*Server, error) {
	s := &Server{cfg: c, rebuild: make(chan struct{}, 1), ended: make(chan struct{})}
	if err := s.open(); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Server) open() (err error) {
	s.routes = routes.Config{
		Zones: append([]string{s.cfg.Identity.Full().Zone}, s.cfg.Settings.IngressDomain...), Domains: s.cfg.Settings.IngressDomain, Serves: s.cfg.Terms.ServesSiteOf,
	}
	if s.routes.Low, s.routes.High, err = nodelabel.ParsePorts(s.cfg.Settings.IngressPorts); err != nil {
		return api.Problemf(api.ExitUsage, "%v", err)
	}
	c := ingress.Config{Dialer: s.cfg.Dialer, IsCrowded: s.cfg.IsCrowded, OnLimit: s.cfg.OnLimit, Logger: s.cfg.Logger}
	c.Limits.Requests, c.Limits.Conns = s.cfg.Visitors, s.cfg.Visitors*3/2 // browsers keep idle connections
	s.cfg.Ticket.OnChange = func() { wakeup.Send(s.rebuild) }
	s.chains = &publicChains{network: chain.Chain{Name: s.cfg.Identity.Name, Root: s.cfg.Identity.Root, Settings: s.cfg.Identity.Settings}, state: s.cfg.State}
	c.Own = func(w http.ResponseWriter, r *http.Request, host string) bool {
		if r.URL.Path == api.GreetingPath {
			w.Header().Set(api.GreetingHeader, "yes")
			w.Header().Set("Cache-Control", "no-store")
			return true
		}
		return s.cfg.Ticket.ServeOwn(w, r, host) || s.chains.serve(w, r, host)
	}
	if err := s.configureVisitors(&c); err != nil {
		return err
	}
	c.Limits.Answer = time.Duration(s.cfg.Settings.IngressTimeout)
	if c.HTTP, err = s.listen("--ingress-http", s.cfg.Settings.IngressHTTP); err != nil {
		return err
	}
	if c.HTTPS, err = s.listen("--ingress-https", s.cfg.Settings.IngressHTTPS); err != nil {
		return err
	}
	s.openNames(c)
	if c.HTTPS != nil {
		s.cfg.Ticket.Domains = s.cfg.Settings.IngressDomain
		directory := s.cfg.Settings.IngressACME
		if directory == config.InternalACME {
			directory = ingress.Internal
		}
		cc := ingress.CertConfig{
			Dir: filepath.Join(s.cfg.Settings.Data, "ingress"), Directory: directory, Email: s.cfg.Settings.IngressEmail,
			Allowed: func(name string) bool {
				return s.proxy.Serves(name) || slices.Contains(s.cfg.Ticket.ServedNames(), name)
			}, HTTP: c.HTTP, HTTPS: c.HTTPS, Logger: s.cfg.Logger,
		}
		if directory != ingress.Internal { // the internal authority needs no challenges and has no rate limits
			s.setUpChallenges(&cc)
		}
		if s.certificates, err = ingress.NewCertificates(cc); err != nil {
			return err
		}
		c.TLS, c.Challenge, c.Certificates = s.certificates.TLS(), s.certificates.Challenge, s.certificates
	}
	s.proxy, err = ingress.New(c)
	return err
}

// setUpChallenges restricts certificate orders to names that resolve to this node. It also shares
// ACME challenges with the other nodes that those names resolve to.
func (s *Server) setUpChallenges(cc *ingress.CertConfig) {
	names := s.names.resolver
	s.challenges = &challengeExchange{self: s.cfg.Identity.NodeKey(), node: s.cfg.Peers,
		nodes: func() []crdt.Node { return memberNodes(s.cfg.State.View()) }, names: names, semaphore: make(chan struct{}, maxProofs),
		begun: func(ctx context.Context, name string) []byte { return s.certificates.PendingChallenge(ctx, name) }}
	s.challenges.isOperators = s.isOperatorsNode
	cc.CheckDNS, cc.IsProxied, cc.FetchChallenges = names.checkResolvesHere, names.isProxied, s.challenges.fetchProofs
	s.cfg.Peers.Handle(ProtoProof, s.challenges.handleStream)
}

// isOperatorsNode reports whether an operator of this node has confirmed that it operates another one too.
func (s *Server) isOperatorsNode(node stmt.Key) bool {
	return slices.ContainsFunc(s.cfg.Terms.Operators(), func(operator stmt.Key) bool {
		return slices.ContainsFunc(s.cfg.State.View().Devices(operator), func(d crdt.Device) bool { return d.Node && d.Key == node })
	})
}

func (s *Server) listen(flag, address string) (net.Listener, error) {
	if address == config.Off {
		return nil, nil
	}
	l, err := s.cfg.Listen(flag, address)
	if err == nil {
		s.listeners = append(s.listeners, l)
	}
	return l, err
}

// Close releases what New opened. Run may already have closed the listeners.
func (s *Server) Close() error {
	var errs []error
	for _, l := range s.listeners {
		if err := l.Close(); !errors.Is(err, net.ErrClosed) {
			errs = append(errs, err)
		}
	}
	if s.certificates != nil {
		s.certificates.Close()
	}
	return errors.Join(errs...)
}

// Dead nodes and refusals are checked every routesInterval. Routes are rebuilt at most once per routesPause.
const (
	routesInterval = time.Second
	routesPause    = 100 * time.Millisecond
)

// Run serves until ctx ends, or until the node is removed or yields to its twin. It then accepts no
// new connections, and running requests get a short time to finish.
func (s *Server) Run(ctx context.Context, views <-chan *crdt.View, takenOut, yieldedToTwin <-chan struct{}) error {
	defer close(s.ended)
	running, end := context.WithCancel(ctx)
	defer end()
	g, running := errgroup.WithContext(running)
	g.Go(func() error { return s.proxy.Run(running) })
	g.Go(func() error { s.names.prover.Run(running); return nil })
	g.Go(func() error { s.syncRoutes(running, views); return nil })
	g.Go(func() error {
		if !wakeup.WaitEither(running, takenOut, yieldedToTwin) {
			return nil
		}
		s.cfg.Logger.Warn("this node has left its network and no longer serves any site or port")
		end()
		return nil
	})
	err := g.Wait()
	if err == nil && ctx.Err() == nil {
		s.proxy.Set(ingress.Desired{})
		s.requestCertificates(ingress.Desired{}, nil) // stop renewing certificates
	}
	return err
}

// syncRoutes keeps the routes in line with the latest view.
func (s *Server) syncRoutes(ctx context.Context, views <-chan *crdt.View) {
	tick := time.NewTicker(routesInterval)
	defer tick.Stop()
	var view *crdt.View
	var logged []string
	gone, refused := map[stmt.Key]bool{}, s.cfg.Terms.Refusals.Version()
	for {
		changed := false
		select {
		case <-ctx.Done():
			return
		case v, ok := <-views:
			if !ok {
				return
			}
			view, changed = v, true
		case <-s.rebuild:
			changed = true
		case <-tick.C:
		}
		if view == nil {
			continue
		}
		if now := s.deadNodes(view); changed || !maps.Equal(now, gone) || refused != s.cfg.Terms.Refusals.Version() {
			gone, refused = now, s.cfg.Terms.Refusals.Version()
			c := s.routes
			c.PriorityOwners, c.IsDead = s.cfg.Terms.Operators(), func(k stmt.Key) bool { return gone[k] }
			table := s.buildRoutes(view, c)
			desired, problems := table.Desired, table.Problems
			s.applyGivenCertificates(view, table.Table)
			s.proxy.Set(desired)
			s.chains.update(view, desired, gone)
			s.names.markApplied(table)
			s.requestCertificates(desired, c.PriorityOwners, s.cfg.Ticket.ServedNames()...)
			if !slices.Equal(problems, logged) && len(problems) > 0 {
				s.cfg.Logger.Warn("cannot serve some public sites or ports", "problems", strings.Join(problems, "; "))
			}
			logged = problems
		}
		if !wakeup.Sleep(ctx, routesPause) {
			return
		}
	}
}

// requestCertificates asks for a certificate for each site, and for the node's own names. The sites of the node's operators are
// exempt from the limit per owner.
func (s *Server) requestCertificates(d ingress.Desired, operators []stmt.Key, own ...string) {
	if s.certificates == nil {
		return
	}
	ownerByName := make(map[string]string, len(d.Sites))
	for address, site := range d.Sites {
		if site.PassThrough {
			continue
		}
		name, _, _ := strings.Cut(address, "/")
		ownerByName[name] = site.Owner
		if slices.ContainsFunc(operators, func(k stmt.Key) bool { return k.String() == site.Owner }) {
			ownerByName[name] = ""
		}
	}
	for _, name := range own {
		ownerByName[name] = ""
	}
	s.certificates.SetSites(ownerByName)
}

func (s *Server) deadNodes(v *crdt.View) map[stmt.Key]bool {
	out := map[stmt.Key]bool{}
	for _, n := range v.Nodes() {
		if s.cfg.Live(n.Key) == "dead" {
			out[n.Key] = true
		}
	}
	return out
}

// configureVisitors gives the ingress its trusted proxies and its access log.
func (s *Server) configureVisitors(c *ingress.Config) (err error) {
	if c.TrustedProxies, err = config.ParseProxies(s.cfg.Settings.IngressTrustedProxy); err != nil {
		return api.Problemf(api.ExitUsage, "%v", err)
	}
	if form := s.cfg.Settings.AccessLogForm(); form != "" && s.cfg.AccessLog != nil {
		c.OnServed = func(r ingress.Served) {
			e := accesslog.Describe(r.Request, r.Visitor.Addr, form)
			e.Scheme, e.Status, e.Bytes, e.Broken = r.Visitor.Scheme(), r.Status, r.Bytes, r.Broken
			e.Seconds = float64(r.Took/time.Microsecond) / 1e6
			s.cfg.AccessLog.Add(accesslog.Site{Owner: r.Owner, Instance: r.Instance}, e)
		}
	}
	return nil
}

// Ended is closed when Run has returned.
func (s *Server) Ended() <-chan struct{} { return s.ended }

// Stats returns the counters for metrics. certificates is nil without HTTPS.
func (s *Server) Stats() (_ ingress.Stats, certificates *ingress.CertStats) {
	if s.certificates != nil {
		certificates = new(s.certificates.Stats(s.proxy.Sites()))
	}
	return s.proxy.Stats(), certificates
}

// Checks returns doctor's checks. It is empty unless the node serves HTTPS.
func (s *Server) Checks() []api.Check {
	if s.certificates == nil || wakeup.IsClosed(s.ended) {
		return nil
	}
	return []api.Check{s.certificatesCheck()}
}

// certificatesCheck reports which sites have no certificate, and why.
func (s *Server) certificatesCheck() api.Check {
	sites := s.proxy.Sites()
	counts := s.certificates.Stats(sites)
	c := api.Check{Name: "certificates", State: "ok", Detail: fmt.Sprintf("%d of %d sites have a certificate", counts.Held, len(sites))}
	if counts.Elsewhere > 0 {
		c.Detail += fmt.Sprintf("; names that do not resolve to this node: %d", counts.Elsewhere)
	}
	for _, m := range s.certificates.Missing() {
		if errors.Is(m.Err, ingress.ErrResolvesElsewhere) {
			// The operator's domains should resolve; the network's zone need not.
			if c.State == "ok" && counts.Held == 0 && s.challenges.names.isInOperatorDomain(m.Name) {
				c.State = "warn"
				c.Detail += fmt.Sprintf("; %s: %v", m.Name, m.Err)
				c.Fix = "point the names under --ingress-domain to this node, or give the address that they resolve to with --ingress-address"
			}
			continue
		}
		c.State = "warn"
		c.Detail += fmt.Sprintf("; %s: %v, next attempt at %s", m.Name, m.Err, m.Next.Format(time.TimeOnly))
		c.Fix = "make sure that the ports of --ingress-http and --ingress-https are reachable from outside; the log lists each failure"
		if errors.Is(m.Err, ingress.ErrTooManyNames) {
			c.Fix = "wait; or, if you are the site's owner, add your key with --operator"
		}
		break // the other sites are only counted
	}
	if counts.Missing > 1 {
		c.Detail += fmt.Sprintf("; and %d more", counts.Missing-1)
	}
	return c
}
