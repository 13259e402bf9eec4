package site

import (
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"time"

	"github.com/formthefog/formation/fogvm/confidential/chainfile"
	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/internal/wakeup"
)

func (s *Site) newHandler() http.Handler {
	plain, grpc := s.newProxy(false), s.newProxy(true)
	slots := make(chan struct{}, maxRequests)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !wakeup.TryPut(slots, struct{}{}) {
			w.Header().Set("Retry-After", "1")
			http.Error(w, "the replica has too many requests", http.StatusServiceUnavailable)
			return
		}
		defer func() { <-slots }()
		switch {
		case sitelink.SiteName(r.Host) != sitelink.SiteName(r.TLS.ServerName):
			http.Error(w, "this connection is for another site", http.StatusMisdirectedRequest)
		case r.URL.Path == chainfile.Path:
			s.serveChain(w)
		case sitelink.NeedsHTTP2(r):
			grpc.ServeHTTP(w, r)
		default:
			plain.ServeHTTP(w, r)
		}
	})
}

func (s *Site) newProxy(http2 bool) http.Handler {
	var protocols http.Protocols
	protocols.SetHTTP1(!http2)
	protocols.SetUnencryptedHTTP2(http2)
	return &httputil.ReverseProxy{
		Rewrite: func(p *httputil.ProxyRequest) {
			sitelink.RewriteRequest(p)
			p.Out.URL.Host = "app"
		},
		Transport: &http.Transport{
			Protocols: &protocols, DisableCompression: true, MaxIdleConnsPerHost: 64, IdleConnTimeout: idleTimeout,
			MaxResponseHeaderBytes: 256 << 10, ExpectContinueTimeout: time.Second,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return s.cfg.DialApp(ctx) },
		},
		ErrorLog: log.New(io.Discard, "", 0),
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, _ error) {
			http.Error(w, "the replica did not answer", http.StatusBadGateway)
		},
	}
}

func (s *Site) serveChain(w http.ResponseWriter) {
	switch data, err := s.currentChain(); {
	case err != nil:
		http.Error(w, err.Error(), http.StatusInternalServerError)
	case data == nil:
		http.Error(w, "the owner has not published this site's chain", http.StatusNotFound)
	default:
		w.Header().Set("Content-Type", "application/octet-stream")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-cache")
		_, _ = w.Write(data) // the visitor may have left
	}
}

// currentChain returns nil unless the owner has published the chain. It encodes a chain once for each view.
func (s *Site) currentChain() ([]byte, error) {
	s.chainMu.Lock()
	defer s.chainMu.Unlock()
	view, network := s.cfg.Guest.View(), s.replica.Network
	if spec, _ := view.Instance(s.replica.Spec.ID); !spec.PublicChain {
		return nil, nil
	} else if view == s.chainOf {
		return s.chain, nil
	}
	evidence, guestKey, _ := s.cfg.Guest.Evidence() // an unlocked guest has it
	c := chainfile.Chain[struct{}]{
		Name: network.Name, Root: network.Root, Settings: network.Settings, Instance: s.replica.Spec.ID, Site: chainfile.SignSiteKey(guestKey, s.keyBytes),
	}
	c.Evidence = append(c.Evidence, evidence)
	var err error
	if c.Statements, c.Booted, err = s.cfg.Guest.Public(); err != nil {
		return nil, err
	}
	data, err := c.Encode()
	if err == nil {
		s.chain, s.chainOf = data, view
	}
	return data, err
}
