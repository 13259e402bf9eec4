package p2p

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"time"

	"github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/peer"
	"github.com/libp2p/go-libp2p/core/sec"
	"github.com/libp2p/go-libp2p/p2p/net/upgrader"
	"github.com/libp2p/go-libp2p/p2p/security/noise"
	libp2ptls "github.com/libp2p/go-libp2p/p2p/security/tls"

	"github.com/formthefog/formation/p2p/internal/fasttls"
)

// transportSecurity lets hosts connect even if their clocks disagree. A host that a wrong clock
// cuts off would consider the others dead and take over their replicas, and could not learn the
// right time from them.
//
// TLS refuses a certificate whose dates do not fit the verifier's clock, and libp2p dates a
// certificate by its creator's clock. So QUIC and package fasttls use a certificate that is valid at any
// time. Other libp2p programs get Noise over TCP, which has no dates but takes more processor time.
//
// The dates protect nothing: the certificate's key is new at each start, and the node key's signature proves the
// peer. A time that is sent before the handshake would be unsigned. Falling back from TLS to Noise is impossible,
// because libp2p picks the protocol before the handshake.
func transportSecurity(key crypto.PrivKey, self peer.ID, muxers []upgrader.StreamMuxer) ([]sec.SecureTransport, error) {
	byNoise, err := noise.New(noise.ID, key, muxers)
	if err != nil {
		return nil, fmt.Errorf("noise: %w", err)
	}
	byTLS, err := libp2ptls.New(libp2ptls.ID, key, muxers)
	if err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}
	certificate, err := timelessCertificate()
	if err != nil {
		return nil, err
	}
	identity, err := libp2ptls.NewIdentity(key, libp2ptls.WithCertTemplate(certificate))
	if err != nil {
		return nil, fmt.Errorf("TLS: %w", err)
	}
	return []sec.SecureTransport{fasttls.Transport{Identity: identity, Self: self, Muxer: muxers[0].ID}, byNoise, byTLS}, nil
}

// timelessCertificate returns the certificate template of one host. Dates add no security: the
// proof is the signature by the peer's key, and the certificate's own key changes at each start.
func timelessCertificate() (*x509.Certificate, error) {
	serial, err := rand.Int(rand.Reader, big.NewInt(1<<62))
	if err != nil {
		return nil, fmt.Errorf("p2p: certificate: %w", err)
	}
	return &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{SerialNumber: serial.String()}, // RFC 5280, 4.1.2.4: an issuer needs a name
		NotBefore:    time.Unix(0, 0),
		NotAfter:     time.Date(9999, time.December, 31, 23, 59, 59, 0, time.UTC), // RFC 5280, 4.1.2.5: no expiry
	}, nil
}
