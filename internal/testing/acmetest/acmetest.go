// Package acmetest runs a real ACME authority, Let's Encrypt's Pebble, in a test's process and on loopback.
package acmetest

import (
	"crypto/x509"
	"encoding/pem"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"

	"github.com/formthefog/formation/internal/testing/dnstest"
)

// Authority is a running Pebble.
type Authority struct {
	Directory string // its URL
	// Roots verify the server of Directory, and the certificates that it issues. RootsFile has them too, for
	// SSL_CERT_FILE.
	Roots     *x509.CertPool
	RootsFile string

	store *db.MemoryStore
}

// Recall makes the authority ask for the immediate renewal of a certificate.
func (a *Authority) Recall(leaf *x509.Certificate) error {
	return a.store.SetARIResponse(leaf.SerialNumber, `{"suggestedWindow": {"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"}}`)
}

// Start returns an authority that validates names at two ports of the addresses that dns gives. Its
// certificates expire after life.
func Start(t *testing.T, dns *dnstest.Server, httpPort, httpsPort int, life time.Duration) *Authority {
	t.Helper()
	// Pebble has no other way to turn its random delays and refusals off. t.Setenv forbids parallel tests.
	for name, value := range map[string]string{"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "0", "PEBBLE_AUTHZREUSE": "0"} {
		if err := os.Setenv(name, value); err != nil {
			t.Fatal(err)
		}
	}
	quiet, store := log.New(io.Discard, "", 0), db.NewMemoryStore()
	issuer := ca.New(quiet, store, "", "ecdsa", 0, 1, map[string]ca.Profile{"default": {ValidityPeriod: uint64(life.Seconds())}})
	validator := va.New(quiet, httpPort, httpsPort, false, dns.Address.String(), store)
	front := wfe.New(quiet, store, validator, issuer, []string{"pebble.test"}, false, false, 1, 1)
	server := httptest.NewTLSServer(front.Handler())
	t.Cleanup(server.Close)

	a := &Authority{store: store, Directory: server.URL + wfe.DirectoryPath, Roots: x509.NewCertPool(), RootsFile: filepath.Join(t.TempDir(), "roots.pem")}
	text := append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), issuer.GetRootCert(0).PEM()...)
	a.Roots.AppendCertsFromPEM(text)
	if err := os.WriteFile(a.RootsFile, text, 0o600); err != nil {
		t.Fatal(err)
	}
	return a
}
