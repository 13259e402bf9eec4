package main

import (
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
)

// serveMembers replaces the daemon's list of members and their quotas.
func (h *home) serveMembers(members http.Handler) {
	t := h.t
	l, err := net.Listen("unix", filepath.Join(h.dir, "q"))
	must(t, err)
	mux := http.NewServeMux()
	mux.Handle("/", h.daemon.handler)
	mux.Handle("/v1/members", members)
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: mux}}
	server.Start()
	t.Cleanup(server.Close)
	t.Setenv("FORM_API", "unix://"+l.Addr().String())
}

func TestUpShowsThePlansWarningsAboutTheQuota(t *testing.T) {
	h := newComposeHome(t)
	h.serveMembers(http.NotFoundHandler())
	h.setServices(dbService)
	h.expect("up -d", 0, "db created", "warning: the quota is unknown")
}
