package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/confidential/chain"
	"github.com/formthefog/formation/internal/node/config"
	"github.com/formthefog/formation/internal/node/refusals"
	"github.com/formthefog/formation/internal/node/routes"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/nodelabel"
	"github.com/formthefog/formation/internal/wakeup"
	"github.com/formthefog/formation/wg/ingress"
)

// publicSites runs the ingress of a node.
type publicSites struct {
	*ingress.Ingress
	certificates *ingress.Certificates // nil without HTTPS
	listeners    []net.Listener
	routes       routes.Config
	names        *siteNames
	challenges   *challengeExchange // nil without an ACME authority
	operators    func() []stmt.Key
	refusals     *refusals.List
	live         func(stmt.Key) string
	log          *slog.Logger
	published    *publishedTicket
	chains       *publicChains
	rebuild      chan struct{} // wake-up: the published ticket or a proof has changed
	ended        chan struct{} // closed when run returns
}

// openIngress opens the listeners, if this node is an ingress.
func (d *formd) openIngress() (err error) {
	if !d.cfg.Ingress {
		return nil
	}
	s := &publicSites{operators: d.accept.currentOperators, refusals: d.accept.refusals, live: d.prober.Live, log: d.log.With("part", "ingress"), ended: make(chan struct{})}
	d.sites = s // from here on, formd.close closes it even after an error
	s.routes = routes.Config{Zones: append([]string{d.id.Full().Zone}, d.cfg.IngressDomain...), Domains: d.cfg.IngressDomain, Serves: d.accept.servesSiteOf}
	if s.routes.Low, s.routes.High, err = nodelabel.ParsePorts(d.cfg.IngressPorts); err != nil {
		return usageProblem(err)
	}
	c := ingress.Config{Dialer: &publicDialer{self: d.id.nodeKey(), node: d.node, local: d.public}, Logger: s.log}
	s.published, s.rebuild = d.published, make(chan struct{}, 1)
	d.published.onChange = func() { wakeup.Send(s.rebuild) }
	s.chains = &publicChains{network: chain.Chain{Name: d.id.Name, Root: d.id.Root, Settings: d.id.Settings}, state: d.state}
	c.Own = func(w http.ResponseWriter, r *http.Request, host string) bool {
		return d.published.serveOwn(w, r, host) || s.chains.serve(w, r, host)
	}
	if err := d.configureVisitors(&c); err != nil {
		return err
	}
	c.Limits.Answer = time.Duration(d.cfg.IngressTimeout)
	if c.HTTP, err = s.listen(d.sim, d.cfg.IngressHTTP); err != nil {
		return listenProblem("--ingress-http", d.cfg.IngressHTTP, err)
	}
	if c.HTTPS, err = s.listen(d.sim, d.cfg.IngressHTTPS); err != nil {
		return listenProblem("--ingress-https", d.cfg.IngressHTTPS, err)
	}
	if s.openNames(d, c); c.HTTPS != nil {
		d.published.domains = d.cfg.IngressDomain
		directory := d.cfg.IngressACME
		if directory == config.InternalACME {
			directory = ingress.Internal
		}
		cc := ingress.CertConfig{
			Dir: d.dataPath("ingress"), Directory: directory, Email: d.cfg.IngressEmail,
			Allowed: func(name string) bool {
				return s.Ingress.Serves(name) || slices.Contains(s.published.servedNames(), name)
			}, HTTP: c.HTTP, HTTPS: c.HTTPS, Logger: s.log,
		}
		if directory != ingress.Internal { // the internal authority needs no challenges and has no rate limits
			s.setUpChallenges(d, &cc)
		}
		if s.certificates, err = ingress.NewCertificates(cc); err != nil {
			return err
		}
		c.TLS, c.Challenge, c.Certificates = s.certificates.TLS(), s.certificates.Challenge, s.certificates
	}
	if s.Ingress, err = ingress.New(c); err != nil {
		return err
	}
	return d.metrics.Register(newIngressCollector(s))
}

// setUpChallenges restricts certificate orders to names that resolve to this node. It also shares
// ACME challenges with the other nodes that those names resolve to.
func (s *publicSites) setUpChallenges(d *formd, cc *ingress.CertConfig) {
	names := s.names.resolver
	s.challenges = &challengeExchange{self: d.id.nodeKey(), node: d.node, nodes: func() []crdt.Node { return memberNodes(d.state.View()) }, names: names, semaphore: make(chan struct{}, maxProofs),
		begun: func(ctx context.Context, name string) []byte { return s.certificates.PendingChallenge(ctx, name) }}
	cc.CheckDNS, cc.FetchChallenges = names.checkResolvesHere, s.challenges.fetchProofs
	d.streams.Handle(protoProof, s.challenges.handleStream)
}

func (s *publicSites) listen(sim simulation, address string) (net.Listener, error) {
	if address == config.Off {
		return nil, nil
	}
	l, err := sim.listenTCP(address)
	if err == nil {
		s.listeners = append(s.listeners, l)
	}
	return l, err
}

// close releases what openIngress opened. run may already have closed the listeners.
func (s *publicSites) close() error {
	if s == nil {
		return nil
	}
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

// run serves until ctx ends, or until the node is removed or yields to its twin. It then accepts no
// new connections, and running requests get a short time to finish.
func (s *publicSites) run(ctx context.Context, views <-chan *crdt.View, takenOut, yieldedToTwin <-chan struct{}) error {
	defer close(s.ended)
	serving, end := context.WithCancel(ctx)
	defer end()
	g, serving := errgroup.WithContext(serving)
	g.Go(func() error { return s.Ingress.Run(serving) })
	g.Go(func() error { s.names.prover.Run(serving); return nil })
	g.Go(func() error { s.syncRoutes(serving, views); return nil })
	g.Go(func() error {
		select {
		case <-serving.Done():
			return nil
		case <-takenOut:
		case <-yieldedToTwin:
		}
		s.log.Warn("this node has left its network and no longer serves any site or port")
		end()
		return nil
	})
	err := g.Wait()
	if err == nil && ctx.Err() == nil {
		s.Set(ingress.Desired{})
		s.requestCertificates(ingress.Desired{}, nil) // stop renewing certificates
	}
	return err
}

// waitForIngressEnd returns when the ingress of a removed node has stopped.
func (d *formd) waitForIngressEnd(ctx context.Context) {
	if d.sites == nil {
		return
	}
	select {
	case <-d.sites.ended:
	case <-ctx.Done():
	}
}

// syncRoutes keeps the routes in line with the latest view.
func (s *publicSites) syncRoutes(ctx context.Context, views <-chan *crdt.View) {
	tick := time.NewTicker(routesInterval)
	defer tick.Stop()
	var view *crdt.View
	var logged []string
	gone, refused := map[stmt.Key]bool{}, s.refusals.Version()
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
		if now := s.deadNodes(view); changed || !maps.Equal(now, gone) || refused != s.refusals.Version() {
			gone, refused = now, s.refusals.Version()
			c := s.routes
			c.PriorityOwners, c.IsDead = s.operators(), func(k stmt.Key) bool { return gone[k] }
			table := s.buildRoutes(view, c)
			desired, problems := table.Desired, table.Problems
			s.Set(desired)
			s.chains.update(view, desired, gone)
			s.names.markApplied(table)
			s.requestCertificates(desired, c.PriorityOwners, s.published.servedNames()...)
			if !slices.Equal(problems, logged) && len(problems) > 0 {
				s.log.Warn("cannot serve some public sites or ports", "problems", strings.Join(problems, "; "))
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
func (s *publicSites) requestCertificates(d ingress.Desired, operators []stmt.Key, own ...string) {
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

// certificatesCheck reports which sites have no certificate, and why.
func (s *publicSites) certificatesCheck() api.Check {
	sites := s.Sites()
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

func (s *publicSites) deadNodes(v *crdt.View) map[stmt.Key]bool {
	out := map[stmt.Key]bool{}
	for _, n := range v.Nodes() {
		if s.live(n.Key) == "dead" {
			out[n.Key] = true
		}
	}
	return out
}
