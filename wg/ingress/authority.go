package ingress

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"os"
	"path/filepath"
	"time"

	"github.com/caddyserver/certmagic"

	"github.com/formthefog/formation/internal/whole"
)

// Lifetimes of the certificates of the internal authority.
const (
	authorityLifetime   = 10 * 365 * 24 * time.Hour
	certificateLifetime = 30 * 24 * time.Hour
)

// authority is the internal certificate authority. Clients must be given its root certificate.
type authority struct {
	key  *ecdsa.PrivateKey
	cert *x509.Certificate
	id   string
}

const (
	authorityKeyFile  = "ca.key"
	authorityCertFile = "ca.crt"
)

// openAuthority loads the authority from dir, or creates one there.
func openAuthority(dir string) (*authority, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	key, err := os.ReadFile(filepath.Join(dir, authorityKeyFile))
	if errors.Is(err, fs.ErrNotExist) {
		return createAuthority(dir)
	}
	if err != nil {
		return nil, err
	}
	cert, err := os.ReadFile(filepath.Join(dir, authorityCertFile))
	if err != nil {
		return nil, err
	}
	return parseAuthority(key, cert)
}

func parseAuthority(key, cert []byte) (*authority, error) {
	keyBlock, _ := pem.Decode(key)
	certBlock, _ := pem.Decode(cert)
	if keyBlock == nil || certBlock == nil {
		return nil, fmt.Errorf("%s or %s is not in PEM format", authorityKeyFile, authorityCertFile)
	}
	private, err := x509.ParseECPrivateKey(keyBlock.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", authorityKeyFile, err)
	}
	c, err := x509.ParseCertificate(certBlock.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", authorityCertFile, err)
	}
	if !private.PublicKey.Equal(c.PublicKey) {
		return nil, fmt.Errorf("%s is not the key of %s", authorityKeyFile, authorityCertFile)
	}
	sum := sha256.Sum256(c.Raw)
	return &authority{key: private, cert: c, id: hex.EncodeToString(sum[:8])}, nil
}

// createAuthority writes the key last. If the key is missing, the next start recreates both files.
func createAuthority(dir string) (*authority, error) {
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	host, err := os.Hostname()
	if err != nil {
		return nil, err
	}
	now := time.Now()
	template := &x509.Certificate{
		SerialNumber: randomSerial(), Subject: pkix.Name{CommonName: "Formation ingress on " + host},
		NotBefore: now.Add(-time.Hour), NotAfter: now.Add(authorityLifetime),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		return nil, err
	}
	keyDER, err := x509.MarshalECPrivateKey(private)
	if err != nil {
		return nil, err
	}
	cert := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	key := pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: keyDER})
	if err := whole.Write(filepath.Join(dir, authorityCertFile), cert, 0o644); err != nil {
		return nil, err
	}
	if err := whole.Write(filepath.Join(dir, authorityKeyFile), key, 0o600); err != nil {
		return nil, err
	}
	return parseAuthority(key, cert)
}

func randomSerial() *big.Int {
	var b [16]byte
	// Read never fails.
	_, _ = rand.Read(b[:])
	b[0] = b[0]&0x7f | 0x40 // positive, and of fixed length
	return new(big.Int).SetBytes(b[:])
}

// Issue implements certmagic.Issuer. It signs any request; the caller has checked the name.
func (a *authority) Issue(_ context.Context, csr *x509.CertificateRequest) (*certmagic.IssuedCertificate, error) {
	if err := csr.CheckSignature(); err != nil {
		return nil, fmt.Errorf("internal authority: %w", err)
	}
	der, err := a.signRequest(csr)
	if err != nil {
		return nil, fmt.Errorf("internal authority: %w", err)
	}
	return &certmagic.IssuedCertificate{Certificate: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})}, nil
}

func (a *authority) signRequest(csr *x509.CertificateRequest) (der []byte, err error) {
	now := time.Now()
	template := &x509.Certificate{
		SerialNumber: randomSerial(), Subject: csr.Subject, DNSNames: csr.DNSNames, IPAddresses: csr.IPAddresses,
		NotBefore: now.Add(-time.Hour), NotAfter: now.Add(certificateLifetime),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
	}
	return x509.CreateCertificate(rand.Reader, template, a.cert, csr.PublicKey, a.key)
}

// IssuerKey implements certmagic.Issuer.
func (a *authority) IssuerKey() string { return "own-" + a.id }
