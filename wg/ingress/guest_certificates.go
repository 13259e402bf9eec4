package ingress

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/internal/sitelink"
	"github.com/formthefog/formation/internal/whole"
)

// guestFolder has the certificates of guests, as NAME/HASH-OF-KEY. It has none of their private keys.
const guestFolder = "guests"

// Limits on the requests that the ingress carries out for one order.
const (
	maxRelayed     = 100
	maxRelayedBody = sitelink.MaxMessage / 2
)

// guestOrderGaps are the least times between a name's orders beyond one per replica. Let's Encrypt issues five
// certificates for one name in a week, and a locked guest needs one after each restart. The gaps keep a guest
// that crashes from using them all up at once.
var guestOrderGaps = []time.Duration{0, 10 * time.Minute, 2 * time.Hour, 24 * time.Hour}

const maxGuestOrders = 5 // for one name in budgetPeriod

var errTooManyOrders = errors.New("its guests have needed too many certificates this week")

func leafOf(chain sitelink.Chain) *x509.Certificate {
	if len(chain) == 0 {
		return nil
	}
	leaf, _ := x509.ParseCertificate(chain[0]) // nil after an error
	return leaf
}

func isUsable(chain sitelink.Chain, name string, key []byte) bool {
	leaf := leafOf(chain)
	return leaf != nil && bytes.Equal(leaf.RawSubjectPublicKeyInfo, key) && leaf.VerifyHostname(name) == nil && time.Now().Before(leaf.NotAfter)
}

// isDue reports whether a certificate is missing, or in the last third of its life.
func isDue(chain sitelink.Chain) bool {
	leaf := leafOf(chain)
	return leaf == nil || time.Until(leaf.NotAfter) < leaf.NotAfter.Sub(leaf.NotBefore)/3
}

func (c *Certificates) guestFile(name string, key []byte) string {
	// A change of the authority makes the stored certificates useless.
	return filepath.Join(c.cfg.Dir, guestFolder, name, fmt.Sprintf("%x", sha256.Sum256(append([]byte(c.cfg.Directory), key...))))
}

// findGuestChain returns a certificate for a guest's key without an order, or nil.
func (c *Certificates) findGuestChain(name string, guest sitelink.Status) sitelink.Chain {
	if c.own != nil {
		key, err := x509.ParsePKIXPublicKey(guest.Key)
		if err != nil {
			return nil
		}
		der, err := c.own.signRequest(&x509.CertificateRequest{DNSNames: []string{name}, PublicKey: key})
		if err != nil {
			return nil
		}
		return sitelink.Chain{der}
	}
	stored := loadGuestChain(c.guestFile(name, guest.Key))
	if !isUsable(stored, name, guest.Key) {
		stored = nil
	}
	// Any node can make a guest order, so another's certificate counts only if browsers would accept it.
	if isDue(stored) && !isDue(guest.Chain) && isUsable(guest.Chain, name, guest.Key) && c.isTrusted(guest.Chain) {
		if err := c.storeGuestChain(name, guest.Key, guest.Chain); err != nil {
			c.cfg.Logger.Warn("cannot store a guest's certificate", "domain", name, "err", err)
		}
		return guest.Chain
	}
	return stored
}

func (c *Certificates) isTrusted(chain sitelink.Chain) bool {
	issuers := x509.NewCertPool()
	for i := range chain[1:] {
		if issuer := leafOf(chain[i+1:]); issuer != nil {
			issuers.AddCert(issuer)
		}
	}
	_, err := leafOf(chain).Verify(x509.VerifyOptions{Roots: c.cfg.Roots, Intermediates: issuers})
	return err == nil
}

// loadGuestChain returns nil for a missing or damaged file, which a new order replaces.
func loadGuestChain(path string) (chain sitelink.Chain) {
	data, err := os.ReadFile(path)
	if err != nil || sitelink.ReadMessage(bytes.NewReader(data), &chain) != nil {
		return nil
	}
	return chain
}

// storeGuestChain also removes the expired certificates of all guests, once they no longer count as orders.
func (c *Certificates) storeGuestChain(name string, key []byte, chain sitelink.Chain) error {
	paths, err := filepath.Glob(filepath.Join(c.cfg.Dir, guestFolder, "*", "*"))
	for _, path := range paths {
		info, statErr := os.Stat(path)
		if statErr != nil || time.Since(info.ModTime()) < budgetPeriod {
			continue
		}
		if leaf := leafOf(loadGuestChain(path)); leaf == nil || time.Now().After(leaf.NotAfter) {
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	var data bytes.Buffer
	path := c.guestFile(name, key)
	if err := errors.Join(sitelink.WriteMessage(&data, chain), os.MkdirAll(filepath.Dir(path), 0o700)); err != nil {
		return err
	}
	return errors.Join(err, whole.Write(path, data.Bytes(), 0o600))
}

// checkGuestOrder returns an error if no replica of a site may order now. The stored certificates are the record.
func (c *Certificates) checkGuestOrder(ctx context.Context, name, owner string, replicas int) error {
	if c.isProxied(ctx, name) {
		return errors.New("the name leads to a proxy, which would read the confidential site; turn the proxy off for this name")
	}
	if c.cfg.CheckDNS != nil {
		if err := c.cfg.CheckDNS(ctx, name); err != nil {
			return err
		}
	}
	files, err := os.ReadDir(filepath.Join(c.cfg.Dir, guestFolder, name))
	if errors.Is(err, os.ErrNotExist) {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.recordName(owner, name)
	} else if err != nil {
		return err
	}
	var ages []time.Duration
	for _, file := range files {
		if info, err := file.Info(); err == nil && time.Since(info.ModTime()) < budgetPeriod {
			ages = append(ages, time.Since(info.ModTime()))
		}
	}
	if !mayOrderAgain(ages, replicas) {
		return fmt.Errorf("%w: %d so far", errTooManyOrders, len(ages))
	}
	return nil
}

// mayOrderAgain judges the ages of a name's orders of this week.
func mayOrderAgain(ages []time.Duration, replicas int) bool {
	extra := len(ages) - max(replicas, 1)
	return len(ages) < maxGuestOrders && (extra < 0 || slices.Min(ages) >= guestOrderGaps[extra])
}

// relayOrder carries out a guest's requests until its order ends.
func (c *Certificates) relayOrder(ctx context.Context, guest net.Conn) (sitelink.Chain, error) {
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: c.cfg.Roots}}
	defer transport.CloseIdleConnections()
	for range maxRelayed {
		var step sitelink.Step
		switch err := sitelink.ReadMessage(guest, &step); {
		case err != nil:
			return nil, fmt.Errorf("the guest has broken its order off: %w", err)
		case step.Error != "":
			return nil, fmt.Errorf("the guest says %.300q", step.Error)
		case step.Request == nil:
			return step.Chain, nil
		}
		answer, err := c.relayRequest(ctx, transport, *step.Request)
		if err == nil {
			err = sitelink.WriteMessage(guest, answer)
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, fmt.Errorf("the order needs more than %d requests", maxRelayed)
}

// relayRequest reaches only the authority's server, and follows no redirect: a guest may be hostile.
func (c *Certificates) relayRequest(ctx context.Context, via http.RoundTripper, r sitelink.Request) (out sitelink.Response, err error) {
	directory, err := url.Parse(c.cfg.Directory)
	if err != nil {
		return out, err
	}
	request, err := http.NewRequestWithContext(ctx, r.Method, r.URL, bytes.NewReader(r.Body))
	if err != nil || request.URL.Scheme != directory.Scheme || request.URL.Host != directory.Host ||
		!slices.Contains([]string{http.MethodGet, http.MethodHead, http.MethodPost}, r.Method) {
		return out, fmt.Errorf("the guest asks for %.10q %.200q, which is no request to the authority", r.Method, r.URL)
	}
	request.Header.Set("Content-Type", "application/jose+json")
	request.Header.Set("User-Agent", "formation")
	response, err := via.RoundTrip(request)
	if err != nil {
		return out, err
	}
	defer response.Body.Close()
	out = sitelink.Response{Status: response.StatusCode, Header: map[string][]string{}}
	for _, name := range []string{"Content-Type", "Link", "Location", "Replay-Nonce", "Retry-After"} {
		out.Header[name] = response.Header[name]
	}
	out.Body, err = io.ReadAll(io.LimitReader(response.Body, maxRelayedBody))
	return out, err
}
