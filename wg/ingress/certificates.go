package ingress

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/caddyserver/certmagic"
	"go.uber.org/zap"
)

// Internal, for CertConfig.Directory, makes certificates of an authority of this
// machine's own.
const Internal = "internal"

// CertConfig says where certificates come from.
type CertConfig struct {
	// Dir keeps keys and certificates. With Internal there is ca.crt in it, which
	// clients must trust.
	Dir string
	// Directory is that of an ACME authority, as a URL, or Internal.
	Directory string
	Email     string // for the authority, when something is wrong; may be empty
	// Roots are what the authority's own server is judged by; nil: the system's.
	Roots *x509.CertPool
	// Allowed says for what names certificates are got, when a client asks for one.
	Allowed func(name string) bool
	// Leads says whether a name's DNS leads to this node, before its first certificate is
	// ordered; the error is [ErrElsewhere] when it does not. nil: all do.
	Leads func(ctx context.Context, name string) error
	// Ask asks the other nodes that a name leads to for what [Certificates.Begun] says
	// there; nil: there are none.
	Ask func(ctx context.Context, name string) [][]byte
	// HTTP and HTTPS are where an authority's questions come in; nil: they do not.
	HTTP, HTTPS net.Listener
	Logger      *slog.Logger
}

// Certificates gets the certificates of sites, and renews them. What an authority has
// refused is left alone for a growing while.
type Certificates struct {
	cfg    CertConfig
	files  *sharedFiles
	cache  *certmagic.Cache
	config *certmagic.Config
	acme   *certmagic.ACMEIssuer // nil: Internal

	obtained, failed, refused atomic.Uint64

	ctx    context.Context // ends with Close
	end    context.CancelFunc
	tasks  sync.WaitGroup
	wake   chan struct{}
	places chan struct{} // one for each order
	retry  time.Duration

	mu     sync.Mutex
	wanted map[string]string // whose each site is
	orders map[string]*order
	budget budget
}

// CertStats are counts since the start, and what is held for sites now.
type CertStats struct {
	Obtained uint64 // renewals too
	Failed   uint64 // attempts that the authority, or the way to it, let down
	Refused  uint64 // clients who asked for a name that is not served
	Held     int
	// Elsewhere and Missing are sites without a certificate: those whose names do not
	// lead here, and the others.
	Elsewhere, Missing int
	Expires            time.Time // when the first of them does; zero: none is held
}

// Stats returns what was counted, and what is held for the names of sites; a
// certificate is held from when it was got or read.
func (c *Certificates) Stats(sites []string) CertStats {
	out := CertStats{Obtained: c.obtained.Load(), Failed: c.failed.Load(), Refused: c.refused.Load()}
	for _, m := range c.Missing() {
		if errors.Is(m.Err, ErrElsewhere) {
			out.Elsewhere++
		} else {
			out.Missing++
		}
	}
	for _, name := range sites {
		var last time.Time // the one that is shown
		for _, held := range c.cache.AllMatchingCertificates(name) {
			if held.Leaf != nil && held.Leaf.NotAfter.After(last) {
				last = held.Leaf.NotAfter
			}
		}
		if last.IsZero() {
			continue
		}
		out.Held++
		if out.Expires.IsZero() || last.Before(out.Expires) {
			out.Expires = last
		}
	}
	return out
}

// NewCertificates opens Dir. Close ends what it begins.
func NewCertificates(c CertConfig) (*Certificates, error) {
	if c.Dir == "" || c.Allowed == nil || c.Logger == nil {
		return nil, errors.New("ingress: certificates: Dir, Allowed and Logger are needed")
	}
	out := &Certificates{cfg: c, retry: firstRetry, orders: map[string]*order{}, wake: make(chan struct{}, 1), places: make(chan struct{}, ordersAtOnce)}
	err := os.MkdirAll(c.Dir, 0o700)
	if err != nil {
		return nil, fmt.Errorf("ingress: certificates: %w", err)
	}
	if out.budget, err = openBudget(c.Dir); err != nil {
		// Sites matter more than a count that begins anew.
		c.Logger.Warn("it is not known for which new names certificates were ordered this week", "err", err)
		out.budget = budget{}
	}
	var own *authority
	if c.Directory == Internal {
		if own, err = openAuthority(c.Dir); err != nil {
			return nil, fmt.Errorf("ingress: own authority: %w", err)
		}
	}
	out.cache = certmagic.NewCache(certmagic.CacheOptions{
		GetConfigForCert: func(certmagic.Certificate) (*certmagic.Config, error) { return out.config, nil },
		Logger:           zap.NewNop(),
	})
	out.files = &sharedFiles{FileStorage: &certmagic.FileStorage{Path: filepath.Join(c.Dir, "certificates")},
		others: &others{allowed: c.Allowed, ask: c.Ask, places: make(chan struct{}, 4*ordersAtOnce)}}
	out.config = certmagic.New(out.cache, certmagic.Config{
		Storage: out.files,
		// What is got, and when, is decided here: certmagic would hold a client for
		// minutes, and ask for whatever it names.
		OnDemand: &certmagic.OnDemandConfig{DecisionFunc: func(_ context.Context, name string) error {
			return fmt.Errorf("the certificate of %q is got elsewhere", name)
		}},
		OnEvent: func(ctx context.Context, event string, data map[string]any) error {
			switch event {
			case "cert_obtained":
				out.obtained.Add(1)
				c.Logger.Info("got a certificate", "domain", data["identifier"])
			case "cert_failed":
				out.failed.Add(1)
				c.Logger.Warn("no certificate", "domain", data["identifier"], "err", data["error"])
				err, _ := data["error"].(error)
				failed(ctx, cmp.Or(err, errNoCertificate))
			}
			return nil
		},
		Logger: zap.NewNop(), // its events are logged
	})
	out.ctx, out.end = context.WithCancel(context.Background())
	if own != nil {
		out.config.Issuers = []certmagic.Issuer{own}
		out.tasks.Go(out.keep)
		return out, nil
	}
	template := certmagic.ACMEIssuer{CA: c.Directory, Email: c.Email, Agreed: true, TrustedRoots: c.Roots, Logger: zap.NewNop(),
		DisableHTTPChallenge: c.HTTP == nil, DisableTLSALPNChallenge: c.HTTPS == nil}
	template.ListenHost, template.AltHTTPPort = hostPort(c.HTTP)
	_, template.AltTLSALPNPort = hostPort(c.HTTPS)
	out.acme = certmagic.NewACMEIssuer(out.config, template)
	out.config.Issuers = []certmagic.Issuer{out.acme}
	out.tasks.Go(out.keep)
	return out, nil
}

func hostPort(l net.Listener) (host string, port int) {
	if l == nil {
		return "", 0
	}
	if a, ok := l.Addr().(*net.TCPAddr); ok {
		return a.IP.String(), a.Port
	}
	return "", 0
}

// TLS is for Config.TLS.
func (c *Certificates) TLS() *tls.Config {
	out := c.config.TLSConfig()
	out.GetCertificate = c.show
	out.MinVersion = tls.VersionTLS12
	out.NextProtos = append([]string{"h2", "http/1.1"}, out.NextProtos...)
	return out
}

// errNoCertificate is for a failure without a reason.
var errNoCertificate = errors.New("the authority gave no certificate")

// Close ends all that is under way.
func (c *Certificates) Close() {
	c.mu.Lock()
	c.end()
	c.mu.Unlock()
	c.tasks.Wait()
	c.cache.Stop()
}
