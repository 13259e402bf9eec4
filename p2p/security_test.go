package p2p

import (
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"github.com/libp2p/go-libp2p"
	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/host"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/p2p/security/noise"
	libp2ptls "github.com/libp2p/go-libp2p/p2p/security/tls"
	quic "github.com/libp2p/go-libp2p/p2p/transport/quic"
	"github.com/libp2p/go-libp2p/p2p/transport/tcp"
)

// A node's certificate is valid on hosts whose clocks are decades off, and still proves its key.
func TestCertificateIsAlwaysValid(t *testing.T) {
	template, err := timelessCertificate()
	check(t, err)
	key, err := crypto.UnmarshalEd25519PrivateKey(newKey(t))
	check(t, err)
	identity, err := libp2ptls.NewIdentity(key, libp2ptls.WithCertTemplate(template))
	check(t, err)
	config, _ := identity.ConfigForPeer("")
	cert, err := x509.ParseCertificate(config.Certificates[0].Certificate[0])
	check(t, err)
	for _, year := range []int{1971, 2026, 2300} {
		if at := time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC); at.Before(cert.NotBefore) || at.After(cert.NotAfter) {
			t.Errorf("the certificate is not valid in %d: it is valid from %s to %s", year, cert.NotBefore, cert.NotAfter)
		}
	}
	if got, err := libp2ptls.PubKeyFromCertChain([]*x509.Certificate{cert}); err != nil || !got.Equals(key.GetPublic()) {
		t.Errorf("the certificate proves the key %v (error %v), want the node's key", got, err)
	}
}

// aheadBy returns a plain libp2p host whose clock is ahead by d.
func aheadBy(t *testing.T, d time.Duration) host.Host {
	t.Helper()
	template, err := timelessCertificate()
	check(t, err)
	template.NotBefore = time.Now().Add(d)
	h, err := libp2p.New(
		libp2p.Transport(tcp.NewTCPTransport),
		libp2p.Transport(quic.NewTransport, quic.WithTLSIdentityOption(libp2ptls.WithCertTemplate(template))),
		libp2p.ListenAddrStrings("/ip4/127.0.0.1/tcp/0", "/ip4/127.0.0.1/udp/0/quic-v1"), libp2p.DisableMetrics(),
	)
	check(t, err)
	t.Cleanup(func() {
		if err := h.Close(); err != nil {
			t.Error(err)
		}
	})
	return h
}

// Even a peer that dates its certificate, by a clock that is a day ahead, is reachable over TCP.
func TestPeerWithWrongClock(t *testing.T) {
	n, _ := start(t, func(*Config) {})
	other := aheadBy(t, 24*time.Hour)
	at := func(part string) peer.AddrInfo {
		pi := peer.AddrInfo{ID: other.ID()}
		for _, a := range other.Addrs() {
			if strings.Contains(a.String(), part) {
				pi.Addrs = append(pi.Addrs, a)
			}
		}
		return pi
	}
	if err := n.inner.Connect(ctxT(t), at("/tcp/")); err != nil {
		t.Fatalf("over TCP: %v", err)
	}
	for _, c := range n.inner.Network().ConnsToPeer(other.ID()) {
		if c.ConnState().Security != noise.ID {
			t.Errorf("connected by %q", c.ConnState().Security)
		}
	}
}
