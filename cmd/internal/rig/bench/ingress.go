package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/formthefog/formation/wg/ingress"
)

const (
	ingressSite    = "web.example.org"
	ingressClients = 8
	ingressWindow  = 2 * time.Second
	ingressBody    = 1 << 10
)

// loopbackDialer dials one server on loopback for every replica.
type loopbackDialer string

func (s loopbackDialer) Dial(ctx context.Context, _, network string, _ int) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, network, string(s))
}

// measureIngress alternates between an ingress and a plain httputil.ReverseProxy in front of one
// small server, and compares their request rates.
func measureIngress(ctx context.Context, e *env) (map[string]float64, error) {
	body := make([]byte, ingressBody)
	server, err := serveLocal(e, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		// The client checks the length.
		_, _ = w.Write(body)
	}))
	if err != nil {
		return nil, err
	}
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: server})
	proxy.Transport = &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true}
	bare, err := serveLocal(e, proxy)
	if err != nil {
		return nil, err
	}
	ours, err := serveIngress(ctx, e, loopbackDialer(server))
	if err != nil {
		return nil, err
	}
	var rates [2]float64
	for range 2 {
		for i, address := range []string{ours, bare} {
			n, err := requestsPerSecond(ctx, nil, address, ingressSite)
			if err != nil {
				return nil, err
			}
			rates[i] += n
		}
	}
	e.logf("ingress: %.0f and %.0f requests a second", rates[0]/2, rates[1]/2)
	return map[string]float64{"ingress-ratio": rates[0] / rates[1]}, nil
}

// serveLocal serves on loopback until e ends.
func serveLocal(e *env, h http.Handler) (address string, err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	s := &http.Server{Handler: h, ReadHeaderTimeout: time.Minute}
	go func() { _ = s.Serve(l) }() // ends with Close
	e.atEnd(s.Close)
	return l.Addr().String(), nil
}

func serveIngress(ctx context.Context, e *env, d ingress.Dialer) (address string, err error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	g, err := ingress.New(ingress.Config{Dialer: d, HTTP: l, Logger: slog.New(slog.DiscardHandler), Limits: ingress.Limits{Grace: time.Second}})
	if err != nil {
		return "", errors.Join(err, l.Close())
	}
	g.Set(ingress.Desired{Sites: map[string]ingress.Service{ingressSite: {Port: 80, Replicas: []ingress.Replica{{ID: "a"}, {ID: "b"}}}}})
	e.atEnd(runInBackground(ctx, g.Run))
	return l.Addr().String(), nil
}

// requestsPerSecond measures the rate over kept-alive connections. Any bad response is an error.
func requestsPerSecond(ctx context.Context, dial dialFunc, address, site string) (float64, error) {
	var answered atomic.Int64
	var clients errgroup.Group
	began := time.Now()
	for range ingressClients {
		clients.Go(func() error {
			t := &http.Transport{DialContext: dial, DisableCompression: true}
			defer t.CloseIdleConnections()
			for time.Since(began) < ingressWindow {
				if err := requestOnce(ctx, t, address, site); err != nil {
					return err
				}
				answered.Add(1)
			}
			return nil
		})
	}
	err := clients.Wait()
	return float64(answered.Load()) / time.Since(began).Seconds(), err
}

func requestOnce(ctx context.Context, t http.RoundTripper, address, site string) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/", nil)
	if err != nil {
		return err
	}
	r.Host = site
	res, err := t.RoundTrip(r)
	if err != nil {
		return err
	}
	n, err := io.Copy(io.Discard, res.Body)
	if err = errors.Join(err, res.Body.Close()); err == nil && (res.StatusCode != http.StatusOK || n != ingressBody) {
		err = fmt.Errorf("%s with %d bytes", res.Status, n)
	}
	return err
}
