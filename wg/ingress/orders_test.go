package ingress

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/testwait"
)

// A client waits for its site's first certificate, even beyond the usual handshake timeout.
func TestSlowAuthority(t *testing.T) {
	s := startACME(t, false, func(c *Config, _ *CertConfig) { c.Limits.Header = 300 * time.Millisecond })
	s.with(func(ca *acmeServer) { ca.slow = time.Second })
	began := time.Now()
	if got := s.shown("x.example"); fmt.Sprint(got.DNSNames) != "[x.example]" || time.Since(began) < time.Second {
		t.Errorf("%v after %v", got.DNSNames, time.Since(began))
	}
	// A stalling client is still disconnected.
	c := dialWithDeadline(t, s.https)
	defer c.Close()
	var timeout net.Error
	if _, err := c.Read(make([]byte, 1)); errors.As(err, &timeout) && timeout.Timeout() {
		t.Error("a client that sends nothing was not disconnected")
	}
}

// If the authority refuses an order, clients fail at once, and retries back off.
func TestRefusedOrder(t *testing.T) {
	s := startACME(t, false)
	s.with(func(ca *acmeServer) { ca.limited = true })
	began := time.Now()
	for range 5 {
		if _, err := dialTLS(s.https, "x.example", s.roots); err == nil {
			t.Fatal("the TLS handshake succeeded although the authority refuses orders")
		}
	}
	if took := time.Since(began); took > 15*time.Second {
		t.Errorf("five clients waited %v in total, want them to fail at once", took)
	}
	s.with(func(ca *acmeServer) {
		if ca.orders["x.example"] != 1 {
			t.Errorf("ordered %v", ca.orders)
		}
	})
	s.certificates.SetSites(map[string]string{"x.example": ""})
	missing := s.certificates.Missing()
	if len(missing) != 1 || !strings.Contains(fmt.Sprint(missing[0].Err), "too many of them") || time.Until(missing[0].Next) < minOrderBackoff/2 {
		t.Errorf("missing %+v", missing)
	}
	var pauses []time.Duration
	for fails := range 7 {
		pauses = append(pauses, s.certificates.backoffAfter(fails))
	}
	if got := fmt.Sprint(pauses); got != "[5m0s 15m0s 45m0s 2h15m0s 6h45m0s 20h15m0s 24h0m0s]" {
		t.Errorf("pauses %v", got)
	}
}

// No client can trigger an order for a name that resolves to another machine. Wanted names are
// ordered before any client asks.
func TestNoOrderForNameThatResolvesElsewhere(t *testing.T) {
	s := startACME(t, false, func(_ *Config, cc *CertConfig) {
		cc.CheckDNS = func(_ context.Context, name string) error {
			if name == "w.example" {
				return fmt.Errorf("%w: it is at 192.0.2.1", ErrResolvesElsewhere)
			}
			return nil
		}
	})
	if _, err := dialTLS(s.https, "w.example", s.roots); err == nil {
		t.Error("the TLS handshake succeeded for a name that resolves to another host")
	}
	s.certificates.SetSites(map[string]string{"x.example": "olga", "w.example": "olga"})
	testwait.Until(t, 20*time.Second, "the certificate of the wanted name", func() bool { return s.certificates.Stats(s.Sites()).Held == 1 })
	s.with(func(ca *acmeServer) {
		if got := fmt.Sprint(ca.orders); got != "map[x.example:1]" {
			t.Errorf("ordered %s", got)
		}
	})
	if got := s.certificates.Stats(nil); got.Elsewhere != 1 || got.Missing != 0 {
		t.Errorf("counted %+v", got)
	}
}

// An owner's new names per week are limited, even across restarts. Repeated names are free.
func TestBudget(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "ingress")
	now := time.Now()
	b, err := openBudget(dir)
	if err != nil {
		t.Fatal(err)
	}
	for i := range MaxNamesPerOwner {
		if !b.trySpend("olga", fmt.Sprint(i), now) {
			t.Fatalf("name %d was refused within the owner's limit", i)
		}
	}
	for _, tt := range []struct {
		owner, name string
		at          time.Time
		want        bool
	}{
		{"olga", "0", now, true}, {"olga", "new", now, false}, {"otto", "new", now, true},
		{"olga", "new", now.Add(budgetPeriod), true},
	} {
		if got := b.trySpend(tt.owner, tt.name, tt.at); got != tt.want {
			t.Errorf("%s %s: %v", tt.owner, tt.name, got)
		}
	}

	c, err := NewCertificates(CertConfig{Dir: dir, Directory: Internal, Allowed: func(string) bool { return true }, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	c.mu.Lock()
	c.wanted = map[string]string{"free": ""}
	for i := range MaxNamesPerOwner + 1 {
		c.wanted[fmt.Sprint(i)] = "olga"
	}
	c.mu.Unlock()
	for i := range MaxNamesPerOwner + 1 {
		if err := c.spendBudget(fmt.Sprint(i), true); (err != nil) != (i == MaxNamesPerOwner) || err != nil && !errors.Is(err, ErrTooManyNames) {
			t.Errorf("name %d: %v", i, err)
		}
	}
	for i := range maxEagerNames - MaxNamesPerOwner {
		if err := c.spendBudget(fmt.Sprint("free", i), false); err != nil {
			t.Error(err)
		}
	}
	if err := c.spendBudget("free", false); !errors.Is(err, errOrderDeferred) {
		t.Errorf("ordering a name that no client requested, with little budget left: got %v, want errOrderDeferred", err)
	}
	if err := c.spendBudget("free", true); err != nil {
		t.Error(err)
	}
	c.Close()
	if b, err = openBudget(dir); err != nil || len(b["olga"]) != MaxNamesPerOwner {
		t.Errorf("after a restart the budget has %d names (error %v), want MaxNamesPerOwner", len(b["olga"]), err)
	}
	if err := os.WriteFile(filepath.Join(dir, budgetFile), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if c, err = NewCertificates(c.cfg); err != nil {
		t.Fatalf("NewCertificates failed with a damaged budget file: %v", err)
	}
	c.Close()
}

// If two nodes serve a name, each answers the other's challenge, by HTTP and by TLS. Invalid
// challenges and those for other names are ignored.
func TestNodeAnswersAnotherNodesChallenge(t *testing.T) {
	const token, thumb = "dG9rZW4tb2YtdGhlLW90aGVyLW9uZQ", "47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU"
	of := func(kind, name string) string {
		return fmt.Sprintf(`{"type":%q,"token":%q,"keyAuthorization":%q,"identifier":{"type":"dns","value":%q}}`, kind, token, token+"."+thumb, name)
	}
	// Of the other nodes, one has no challenge, one sends garbage, and one has a concurrent
	// challenge with another token.
	answers := map[string]string{"x.example": of("http-01", "x.example"), "w.example": of("http-01", "x.example")}
	asked := map[string]int{}
	ask := func(_ context.Context, name string) [][]byte {
		asked[name]++
		other := strings.ReplaceAll(of("http-01", name), token, "YW5vdGhlci10b2tlbi1vZi1hbm90aGVy")
		return [][]byte{nil, []byte("nonsense"), []byte(other), []byte(answers[name])}
	}
	s := startACME(t, false, func(_ *Config, cc *CertConfig) { cc.FetchChallenges = ask })
	path := "/.well-known/acme-challenge/" + token
	if status, body := s.get("x.example", path); status != 200 || body != token+"."+thumb {
		t.Errorf("%d %q", status, body)
	}
	for _, host := range []string{"w.example", "x.example"} { // a challenge for another name; a wrong token
		if status, body := s.get(host, "/.well-known/acme-challenge/"+strings.Repeat("A", len(host)-1)+"w"); !strings.HasPrefix(body, "a: ") {
			t.Errorf("%s: %d %q", host, status, body)
		}
	}
	if _, body := s.get("nobody.example", path); asked["nobody.example"] != 0 || strings.Contains(body, thumb) {
		t.Errorf("a challenge for a name that is not served was forwarded or answered: %q", body)
	}

	s = startACME(t, true, func(_ *Config, cc *CertConfig) { cc.FetchChallenges = ask })
	answers["x.example"] = of("tls-alpn-01", "x.example")
	c, err := tls.Dial("tcp", s.https, &tls.Config{ServerName: "x.example", NextProtos: []string{"acme-tls/1"}, InsecureSkipVerify: true}) // the proof is in an extension
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if cert := c.ConnectionState().PeerCertificates[0]; fmt.Sprint(cert.DNSNames) != "[x.example]" || !strings.Contains(fmt.Sprint(cert.Extensions), "1.3.6.1.5.5.7.1.31") {
		t.Errorf("the certificate has the names %v and extensions %v, want a TLS-ALPN challenge for x.example", cert.DNSNames, cert.Extensions)
	}
}

// While a node orders a certificate, other nodes can fetch its challenge.
func TestPendingChallengeIsShared(t *testing.T) {
	s := startACME(t, false)
	var heard []byte
	s.with(func(ca *acmeServer) {
		ca.before = func() { heard = s.certificates.PendingChallenge(t.Context(), "x.example") }
	})
	s.shown("x.example")
	if !strings.Contains(string(heard), acmeToken+"."+s.ca.thumb) || strings.Contains(string(heard), "url") {
		t.Errorf("the shared challenge is %q, want the key authorization and no URL", heard)
	}
	if left := s.certificates.PendingChallenge(t.Context(), "x.example"); left != nil {
		t.Errorf("the challenge %q is still pending after the order", left)
	}
}

// When few new names are left in a week, a certificate is ordered only for its first client.
func TestFewNamesLeft(t *testing.T) {
	s := startACME(t, false)
	s.certificates.mu.Lock()
	for i := range maxEagerNames {
		s.certificates.budget.trySpend("", fmt.Sprint(i), time.Now())
	}
	s.certificates.mu.Unlock()
	s.certificates.SetSites(map[string]string{"x.example": ""})
	testwait.Until(t, 20*time.Second, "the name to be considered for an order", func() bool {
		return errors.Is(s.certificates.missingError("x.example"), errOrderDeferred)
	})
	if got := s.certificates.Missing(); got != nil {
		t.Errorf("missing %v", got)
	}
	s.with(func(ca *acmeServer) {
		if len(ca.orders) != 0 {
			t.Errorf("ordered %v", ca.orders)
		}
	})
	s.shown("x.example")
}
