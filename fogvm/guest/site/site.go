// Package site ends the TLS of a confidential instance's site inside its guest, and passes requests to the app.
//
// Guarantees:
//   - The private key never leaves the guest. That of a locked release is new at each start, and does not
//     derive from the instance's key.
//   - Only this package answers at chainfile.Path, whether the owner has published the chain or not.
//   - Nothing that an ingress sends makes the guest connect to anything but the app's site.
//
// Not guaranteed: that the client's address is true, or that the certificate is of any use. Both come from
// the ingress; see package sitelink.
package site

import (
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/net/netutil"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/panics"
	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/internal/wakeup"
)

// Limits that bound the memory of a small guest. The ingress limits each client, and stalled connections.
const (
	maxConns      = 1024
	maxRequests   = 1024
	maxUnread     = 256 << 10 // bytes of a connection that the app has not taken yet
	maxHeader     = 32 << 10
	headerTimeout = 30 * time.Second
	idleTimeout   = 30 * time.Second // short, because a host waits for open connections before it stops a VM
	acceptPause   = 100 * time.Millisecond
)

// Config configures a Site.
type Config struct {
	Guest *custody.Guest // of an unlocked replica
	// DialApp connects to the site's port. Apps trust loopback, so the connection must have another source.
	DialApp func(ctx context.Context) (net.Conn, error)
}

// Site serves one replica's site. Use New and Run.
type Site struct {
	cfg      Config
	replica  *custody.Unlocked
	key      *ecdsa.PrivateKey
	keyBytes []byte // the public half, as a SubjectPublicKeyInfo

	mu         sync.Mutex
	selfSigned map[string]sitelink.Chain // by name
	ordered    map[string]sitelink.Chain // by name
	orders     []*order                  // under way, oldest first

	chainMu sync.Mutex
	chainOf *crdt.View
	chain   []byte
}

// New makes or derives the site's key.
func New(c Config) (*Site, error) {
	u, err := c.Guest.Unlocked()
	if err != nil || u == nil {
		return nil, errors.Join(errors.New("site: the guest is not unlocked"), err)
	}
	s := &Site{cfg: c, replica: u, selfSigned: map[string]sitelink.Chain{}, ordered: map[string]sitelink.Chain{}}
	if s.key, err = obtainKey(u); err != nil {
		return nil, err
	}
	s.keyBytes, err = x509.MarshalPKIXPublicKey(s.key.Public())
	return s, err
}

// Run serves the connections of ingress nodes until ctx ends. It closes l.
func (s *Site) Run(ctx context.Context, l net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer cancel()
	l = netutil.LimitListener(l, maxConns)
	visits := sitelink.NewQueue(l.Addr())
	server := &http.Server{
		Handler: s.newHandler(), ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeader,
		HTTP2:       &http.HTTP2Config{MaxConcurrentStreams: 100, MaxReceiveBufferPerConnection: maxUnread, MaxReceiveBufferPerStream: maxUnread},
		BaseContext: func(net.Listener) context.Context { return ctx },
		ErrorLog:    log.New(io.Discard, "", 0), // strangers cause these messages
	}
	defer server.Close()
	context.AfterFunc(ctx, func() { l.Close(); visits.Close() })
	secure := &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"h2", "http/1.1", sitelink.ChallengeProtocol}, GetCertificate: s.chooseCertificate}
	tasks.Go(func() {
		defer visits.Close()
		for {
			c, err := l.Accept()
			if err == nil {
				tasks.Go(func() { s.serveIngress(ctx, c, func(v *visit) { visits.Push(tls.Server(v, secure)) }) })
			} else if errors.Is(err, net.ErrClosed) || !wakeup.Sleep(ctx, acceptPause) {
				return
			}
		}
	})
	err := server.Serve(visits)
	if ctx.Err() == nil {
		return err
	}
	return nil
}

// visit is a client's connection, as an ingress has described it.
type visit struct {
	net.Conn
	hello sitelink.Hello
}

func (v *visit) RemoteAddr() net.Addr {
	if client, err := netip.ParseAddrPort(v.hello.Client); err == nil {
		return net.TCPAddrFromAddrPort(netip.AddrPortFrom(client.Addr().WithZone(""), client.Port())) // a zone is free text
	}
	return v.Conn.RemoteAddr()
}

// hasName reports whether an ingress could give the instance a name, or the owner has signed it as a domain.
func (s *Site) hasName(host string) bool {
	if names.IsSiteOf(host, s.replica.Spec.Name, s.replica.Spec.Owner) {
		return true
	}
	spec, _ := s.cfg.Guest.View().Instance(s.replica.Spec.ID) // domains change without a restart
	if s.replica.Spec.Generation < spec.Fallback.From {
		spec.Domains = reach.PreviousDomains(&spec)
	}
	return domain.Index(domain.Rules(spec.Domains), host) >= 0
}

// serveIngress closes c, unless it is a visit. An ingress that misbehaves gets no explanation.
func (s *Site) serveIngress(ctx context.Context, c net.Conn, serve func(*visit)) {
	defer panics.Contain(panics.Stream, func(error) { c.Close() })
	defer context.AfterFunc(ctx, func() { c.Close() })()
	var h sitelink.Hello
	switch {
	case c.SetDeadline(time.Now().Add(headerTimeout)) != nil || sitelink.ReadMessage(c, &h) != nil:
	case !s.hasName(h.Name):
	case h.Kind == sitelink.KindVisit && c.SetDeadline(time.Time{}) == nil:
		serve(&visit{c, h})
		return
	case h.Kind == sitelink.KindStatus:
		_ = sitelink.WriteMessage(c, s.statusOf(h.Name)) // the ingress asks again
	case h.Kind == sitelink.KindOrder:
		s.serveOrder(ctx, c, h)
	}
	c.Close()
}
