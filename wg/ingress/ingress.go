package ingress

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/internal/panics/httppanics"
	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/internal/slots"
	"github.com/formthefog/formation/internal/wakeup"
)

// Dialer connects to a port of a replica. network is "tcp" or "udp". A UDP connection carries
// datagrams in the format of [WriteDatagram]. Connections may support CloseWrite.
type Dialer interface {
	Dial(ctx context.Context, replica, network string, port int) (net.Conn, error)
}

// Replica is one running copy of a service.
type Replica struct {
	ID string
	// Gone means that the replica's host is dead. The ingress closes all connections to it.
	Gone bool
	// NotReady means that the replica is not ready. It keeps its connections and gets no new ones.
	NotReady bool
	// Tag identifies the replica in the cookie of a [Service.Sticky] site, so clients see it. It is
	// a short word of letters and digits. If replicas share a tag, the first one gets it.
	Tag string
	// Run changes when another program starts to answer at this ID. Requests in progress finish on
	// their connections, and later ones get new connections.
	Run int64
}

// Service is one port on a set of interchangeable replicas.
type Service struct {
	Port     int
	Replicas []Replica
	// Sticky uses a cookie to keep each client of a site on one replica while that is available.
	Sticky bool
	// Owner identifies the service's owner for [Certificates.SetSites].
	Owner string
	// Instance names the services that have one share of [Limits.Requests]. The ingress repeats it in [Served].
	Instance string
	// Changing means that a replica is being replaced. While none answers, requests and TCP
	// connections wait; see Limits.Hold.
	Changing bool
	// Sleeps means that idle replicas sleep. Clients wait for one that wakes, and no idle connection keeps one awake.
	Sleeps bool
	// PassThrough means that the replicas of a site end TLS themselves, at Port. The ingress passes
	// the bytes through, and has no key for the name.
	PassThrough bool
	// Redirect is the host to which the clients of a site are sent. Such a site needs no replicas.
	Redirect string
	// PreferHTTPS redirects plain HTTP to HTTPS, once the site has a certificate.
	PreferHTTPS bool
	// HSTS tells browsers to use only HTTPS for the site's host.
	HSTS bool
}

// Port is a plain TCP or UDP port of this machine.
type Port struct {
	Network string // "tcp" or "udp"
	Number  int
}

// Desired is everything that an Ingress should serve.
type Desired struct {
	// Sites are by host name in lower case. A path may follow, as in "shop.test/api"; the longest one wins.
	Sites map[string]Service
	Ports map[Port]Service
	// Barred lists, by ID, replicas that no service has and whose connections must end at once.
	Barred []string
}

// Limits restricts the resources that clients can use. A zero field means its default.
type Limits struct {
	Conns, ConnsOfOne int           // concurrent connections: in total, and per client
	Requests          int           // concurrent HTTP requests; no instance and no owner gets all
	Flows, FlowsOfOne int           // concurrent UDP flows: in total, and per client
	Header            time.Duration // to receive a request's header
	Stall             time.Duration // for a client or replica to read or write its next bytes
	Answer            time.Duration // for a replica to start its response; see [AnswerLimit]
	Idle              time.Duration // between the requests of a connection
	Silence           time.Duration // without data in either direction of a TCP connection
	FlowIdle          time.Duration
	Drain             time.Duration // to finish the traffic of a replica that is no longer listed
	Hold              time.Duration // for a [Service.Changing] to get a replica again
	Grace             time.Duration // to finish all traffic when Run ends
}

func (l *Limits) setDefaults() {
	l.Conns = cmp.Or(l.Conns, 4096)
	l.ConnsOfOne = cmp.Or(l.ConnsOfOne, 256)
	l.Requests = cmp.Or(l.Requests, 4096)
	l.Flows = cmp.Or(l.Flows, 4096)
	l.FlowsOfOne = cmp.Or(l.FlowsOfOne, 64)
	l.Header = cmp.Or(l.Header, 10*time.Second)
	l.Stall = cmp.Or(l.Stall, time.Minute)
	l.Answer = cmp.Or(l.Answer, 10*time.Minute)
	l.Idle = cmp.Or(l.Idle, 2*time.Minute)
	l.Silence = cmp.Or(l.Silence, time.Hour)
	l.FlowIdle = cmp.Or(l.FlowIdle, time.Minute)
	l.Drain = cmp.Or(l.Drain, 30*time.Second)
	l.Hold = cmp.Or(l.Hold, 2*time.Minute)
	l.Grace = cmp.Or(l.Grace, 5*time.Second)
}

// Config configures an [Ingress].
type Config struct {
	Dialer Dialer
	// HTTP and HTTPS are the listeners for sites; either may be nil. Run closes them.
	HTTP, HTTPS net.Listener
	// TLS provides the certificates for HTTPS.
	TLS *tls.Config
	// Certificates helps the replicas of [Service.PassThrough] sites to get theirs. It may be nil.
	Certificates *Certificates
	// Challenge answers ACME challenges on HTTP and passes other requests to next. It may be nil.
	Challenge func(next http.Handler) http.Handler
	// Own may answer a request itself, before any site, and reports whether it did. host is the
	// request's name in lower case. It may be nil.
	Own func(w http.ResponseWriter, r *http.Request, host string) bool
	// TrustedProxies are the addresses whose X-Forwarded-For and X-Forwarded-Proto count; see [Visitor].
	TrustedProxies []netip.Prefix
	// OnServed is called after each request for a site, and must not block. It may be nil.
	OnServed func(Served)
	// IsCrowded reports whether memory is too short for more than so many connections. Each new one then replaces
	// an idle one, if there is any. It may be nil.
	IsCrowded func(open int) bool
	// OnLimit is called for each client that a limit refuses, with a phrase that names the limit. instance is
	// [Service.Instance], or empty if the client's site is not known yet. It may be nil.
	OnLimit func(instance, limit string)
	// Host is the local address for plain ports. Empty means all addresses.
	Host   string
	Limits Limits
	Logger *slog.Logger
}

// Ingress forwards public traffic to replicas. Use New and Run. Set may be called at any time.
type Ingress struct {
	cfg          Config
	log          *slog.Logger
	proxy        http.Handler
	limiter      *clientLimiter
	proxied      *clientLimiter // limits the requests of each client behind a trusted proxy
	wake         chan struct{}
	wakeGuests   chan struct{}
	requestSlots *slots.Pool // limits concurrent HTTP requests

	waiting atomic.Int64 // clients in awaitReplica

	plain, grpc http.RoundTripper
	brief       http.RoundTripper // see briefIdle

	mu              sync.Mutex
	sites           map[string]*service
	hosts           map[string]siteHost // the hosts of sites
	guests          map[string]*service // the sites that are passed through
	guestOrders     map[string]*guestOrders
	ports           map[Port]*service
	backends        map[backendKey]*backend
	byName          map[string]*backend
	backendsCreated int
	replaced        chan struct{} // closed by the next Set

	stats *counters
}

// New checks the configuration and returns an Ingress that serves nothing yet.
func New(c Config) (*Ingress, error) {
	switch {
	case c.Dialer == nil || c.Logger == nil:
		return nil, errors.New("ingress: a Dialer and a Logger are needed")
	case c.HTTPS != nil && c.TLS == nil:
		return nil, errors.New("ingress: HTTPS without certificates")
	}
	c.Limits.setDefaults()
	connsOfOne := clientLimit{c.Limits.ConnsOfOne, refusedConnsOfOne}
	g := &Ingress{cfg: c, log: c.Logger, wake: make(chan struct{}, 1), requestSlots: slots.New(c.Limits.Requests),
		stats: newCounters(), limiter: newClientLimiter(clientLimit{c.Limits.Conns, refusedConns}, connsOfOne),
		backends: map[backendKey]*backend{}, byName: map[string]*backend{},
		sites: map[string]*service{}, ports: map[Port]*service{}, replaced: make(chan struct{}),
		wakeGuests: make(chan struct{}, 1), guestOrders: map[string]*guestOrders{}}
	g.plain, g.brief, g.grpc = g.newTransport(false, usualIdle), g.newTransport(false, briefIdle), g.newTransport(true, usualIdle)
	g.proxy, g.stats.onRefusal = g.newProxy(), g.reportLimit
	g.limiter.isCrowded = c.IsCrowded
	g.limiter.proxies, g.proxied = c.TrustedProxies, newClientLimiter(clientLimit{math.MaxInt, refusedConns}, connsOfOne)
	return g, nil
}

// Set replaces what is served. It does not wait for the connections of a replica that is gone to close.
func (g *Ingress) Set(d Desired) {
	g.mu.Lock()
	defer g.mu.Unlock()
	kept := map[backendKey]bool{}
	sites, guests, ports := g.sites, g.guests, g.ports
	defer close(g.replaced)
	g.sites, g.ports, g.replaced = map[string]*service{}, map[Port]*service{}, make(chan struct{})
	g.guests, g.hosts = map[string]*service{}, indexHosts(d.Sites)
	for name, s := range d.Sites {
		now, before := g.sites, sites
		if s.PassThrough {
			now, before = g.guests, guests
		}
		now[name] = g.buildService(s, "tcp", kept)
		now[name].noteOutage(before[name])
	}
	for p, s := range d.Ports {
		g.ports[p] = g.buildService(s, p.Network, kept)
		g.ports[p].noteOutage(ports[p])
	}
	for _, b := range g.byName {
		alive, listed := kept[b.backendKey]
		if alive {
			continue
		}
		delete(g.backends, b.backendKey)
		b.startDrain(g.cfg.Limits.Drain, func() { g.forgetBackend(b) })
		if listed || slices.Contains(d.Barred, b.replica) {
			go b.closeAll() // forgetBackend needs g.mu
		}
	}
	wakeup.Send(g.wake)
	wakeup.Send(g.wakeGuests)
}

// buildService finds or creates the backends of s, and notes in kept whether their hosts are alive.
// The caller holds g.mu.
func (g *Ingress) buildService(s Service, network string, kept map[backendKey]bool) *service {
	isSticky := s.Sticky && network == "tcp"
	out := &service{sticky: isSticky, tags: map[string]*backend{}, owner: s.Owner, instance: s.Instance, changing: s.Changing, replaced: g.replaced}
	out.redirect, out.preferHTTPS, out.sleeps = s.Redirect, s.PreferHTTPS, s.Sleeps
	for _, r := range s.Replicas {
		k := backendKey{r.ID, network, s.Port}
		kept[k] = !r.Gone
		if r.Gone {
			continue
		}
		if old := g.backends[k]; old != nil && (r.NotReady || r.Run != old.run) {
			// The replica's host waits for idle connections too, before it stops a VM.
			delete(g.backends, k)
			old.retire(func() { g.forgetBackend(old) })
		}
		if r.NotReady {
			continue
		}
		b := g.backends[k]
		if b == nil {
			g.backendsCreated++
			b = newBackend(k, "r"+strconv.Itoa(g.backendsCreated), g.cfg.Dialer)
			b.run = r.Run
			g.backends[k], g.byName[b.name] = b, b
		}
		if !slices.Contains(out.backends, b) {
			out.backends = append(out.backends, b)
		}
		if r.Tag != "" && out.tags[r.Tag] == nil {
			out.tags[r.Tag] = b
		}
	}
	return out
}

func (g *Ingress) forgetBackend(b *backend) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.byName, b.name)
}

// siteService returns the service under a key of Desired.Sites, or nil.
func (g *Ingress) siteService(key string) *service {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.sites[key]
}

// Serves reports whether the ingress itself answers the requests for a site of that name. It does not look at
// wildcards, so no client can cause an order through one.
func (g *Ingress) Serves(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	_, ok := g.hosts[sitelink.SiteName(name)]
	return ok
}

func (g *Ingress) portService(p Port) *service {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.ports[p]
}

// Run serves until ctx ends. It then refuses new clients, and gives open ones Limits.Grace.
func (g *Ingress) Run(ctx context.Context) error {
	base, cut := context.WithCancel(context.WithoutCancel(ctx))
	defer cut()
	// Cancel the remaining work when the grace period ends.
	defer context.AfterFunc(ctx, func() {
		timer := time.AfterFunc(g.cfg.Limits.Grace, cut)
		context.AfterFunc(base, func() { timer.Stop() })
	})()
	group, work := errgroup.WithContext(ctx)
	if g.cfg.HTTP != nil {
		handler := http.Handler(http.HandlerFunc(g.serveHTTP))
		if g.cfg.Challenge != nil {
			handler = g.cfg.Challenge(handler)
		}
		group.Go(func() error {
			return g.runHTTPServer(work, base, g.limiter.limitListener(g.cfg.HTTP, kindHTTP, g.stats), handler, nil)
		})
	}
	if g.cfg.HTTPS != nil {
		own := sitelink.NewQueue(g.cfg.HTTPS.Addr())
		group.Go(func() error { g.sortTLSClients(work, base, own); return nil })
		group.Go(func() error { return g.runHTTPServer(work, base, own, http.HandlerFunc(g.serveHTTP), g.cfg.TLS) })
	}
	if g.cfg.Certificates != nil {
		group.Go(func() error { g.maintainGuestCertificates(work); return nil })
	}
	group.Go(func() error { g.maintainPorts(work, base); return nil })
	group.Go(func() error { g.probeFailedBackends(work); return nil })
	err := group.Wait()
	g.closeBackends()
	return err
}

func (g *Ingress) closeBackends() {
	g.mu.Lock()
	all := slices.Collect(maps.Values(g.byName))
	g.mu.Unlock()
	for _, b := range all {
		b.closeAll()
	}
}

// runHTTPServer serves l until ctx ends. Open requests continue until base ends.
func (g *Ingress) runHTTPServer(ctx, base context.Context, l net.Listener, h http.Handler, certificates *tls.Config) error {
	limits := g.cfg.Limits
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	s := &http.Server{
		Handler: httppanics.Contain(g.withVisitor(h), func(w http.ResponseWriter, err error) {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}), Protocols: &protocols, TLSConfig: certificates,
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: 100, SendPingTimeout: limits.Stall, WriteByteTimeout: limits.Stall},
		ReadHeaderTimeout: limits.Header, IdleTimeout: limits.Idle, MaxHeaderBytes: maxHeader, ConnState: g.limiter.noteState,
		BaseContext: func(net.Listener) context.Context { return base },
		ErrorLog:    slog.NewLogLogger(g.log.Handler(), slog.LevelDebug),
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		<-ctx.Done()
		// Shutdown waits for open requests until base ends. Close aborts the rest.
		if s.Shutdown(base) != nil {
			_ = s.Close()
		}
	}()
	var err error
	if certificates != nil {
		err = s.ServeTLS(l, "", "")
	} else {
		err = s.Serve(l)
	}
	if ctx.Err() == nil {
		return fmt.Errorf("ingress: serve %s: %w", l.Addr(), err)
	}
	<-stopped
	return nil
}
