package main

import (
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
)

func TestUpShowsThePlansWarningsAboutTheQuota(t *testing.T) {
	h := newComposeHome(t)
	l, err := net.Listen("unix", filepath.Join(h.dir, "q"))
	must(t, err)
	mux := http.NewServeMux()
	mux.Handle("/", h.daemon.handler)
	mux.Handle("/v1/members", http.NotFoundHandler())
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: mux}}
	server.Start()
	t.Cleanup(server.Close)
	t.Setenv("FORM_API", "unix://"+l.Addr().String())

	h.setServices(dbService)
	h.expect("up -d", 0, "db created", "warning: the quota is unknown")
}
