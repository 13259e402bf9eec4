package main

import (
	"context"
	"crypto/ed25519"
	"net"
	"net/http"
	"sync"
	"testing"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/p2p"
)

type openGate struct{}

func (openGate) Hello(peer.ID) ([]byte, error)                        { return stmt.EncodeHello(stmt.Hello{}) }
func (openGate) Admit(context.Context, peer.ID, []byte) (bool, error) { return false, nil }
func (openGate) Gone(peer.ID)                                         {}

// oneConn is a listener that accepts one connection and closes with it.
type oneConn struct {
	net.Conn
	once   sync.Once
	given  bool
	closed chan struct{}
}

func (o *oneConn) Accept() (net.Conn, error) {
	if !o.given {
		o.given = true
		return o, nil
	}
	<-o.closed
	return nil, net.ErrClosed
}

func (o *oneConn) Close() (err error) {
	o.once.Do(func() {
		err = o.Conn.Close()
		close(o.closed)
	})
	return err
}

func (o *oneConn) Addr() net.Addr { return o.LocalAddr() }

// listen gives the daemon a libp2p node that serves the API. more can add protocols.
func (d *daemon) listen(t *testing.T, more ...func(*p2p.Node)) {
	t.Helper()
	d.addrs = serveAPI(t, testKey(9), d.listenIP(), d.handler, more...)
}

// serveAPI starts a libp2p node that serves the API with a handler, and returns its
// addresses.
func serveAPI(t *testing.T, key ed25519.PrivateKey, ip string, handler http.Handler, more ...func(*p2p.Node)) []string {
	t.Helper()
	n, err := p2p.New(p2p.Config{Key: key, Network: testNet.String(), Listen: []string{"/ip4/" + ip + "/tcp/0"}, Admission: openGate{}})
	must(t, err)
	n.Handle(api.Proto, func(_ context.Context, _ peer.ID, c net.Conn) {
		srv := &http.Server{Handler: handler}
		_ = srv.Serve(&oneConn{Conn: c, closed: make(chan struct{})}) // ends with the stream
	})
	for _, f := range more {
		f(n)
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	<-n.Ready()
	return n.Addrs()
}
