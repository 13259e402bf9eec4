package verify

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/chain"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/fogvm/confidential/chainfile"
	"github.com/formthefog/formation/fogvm/confidential/custody/custodytest"
	"github.com/formthefog/formation/fogvm/guest/site"
	"github.com/formthefog/formation/store/run"
	"github.com/formthefog/formation/wg/ingress"
)

type dialerTo string

func (d dialerTo) Dial(ctx context.Context, _, network string, _ int) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, network, string(d))
}

func runUntilTheEnd(w *custodytest.World, serve func(net.Listener) error) (address string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	w.Must(err)
	ended := make(chan error)
	go func() { ended <- serve(l) }()
	w.Cleanup(func() { w.Must(<-ended) })
	return l.Addr().String()
}

// serveGuest returns the address of a real ingress in front of a new guest, which has no app.
func serveGuest(w *custodytest.World) string {
	guest := w.Launch(w.ReplicaHost("n1", 0))
	w.AskOwner(guest)
	s, err := site.New(site.Config{Guest: guest.Guest})
	w.Must(err)
	inside := runUntilTheEnd(w, func(l net.Listener) error { return s.Run(w.Context(), l) })
	ready := make(chan struct{})
	defer func() { <-ready }()
	return runUntilTheEnd(w, func(l net.Listener) error {
		g, err := ingress.New(ingress.Config{Dialer: dialerTo(inside), HTTPS: l, TLS: &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return nil, io.EOF
		}}, Logger: slog.New(slog.DiscardHandler)})
		if err == nil {
			g.Set(ingress.Desired{Sites: map[string]ingress.Service{"db.example.com": {PassThrough: true, Replicas: []ingress.Replica{{ID: "a"}}}}})
		}
		close(ready)
		if err != nil {
			return err
		}
		return g.Run(w.Context())
	})
}

func hasLink(r *chain.Report, kind chain.Kind, verdict chain.Verdict, text string) bool {
	return slices.ContainsFunc(r.Links, func(l chain.Link) bool {
		return l.Kind == kind && l.Verdict == verdict && strings.Contains(l.Text, text)
	})
}

func TestAVisitorTiesItsConnectionToTheEvidence(t *testing.T) {
	w := custodytest.New(t, run.ConfidentialLocked)
	w.SetSecret("PASSWORD", "hidden", false)
	w.Change(func(s *appspec.Spec) { s.PublicChain = true })
	honest := serveGuest(w)
	// Port 443 leads to the given address, and every other port to the guest.
	visit := func(address string, trust *tls.Config) (Result, error) {
		via := &http.Transport{TLSClientConfig: trust, DialContext: func(ctx context.Context, network, asked string) (net.Conn, error) {
			if strings.HasSuffix(asked, ":443") {
				return dialerTo(address).Dial(ctx, "", network, 0)
			}
			return dialerTo(honest).Dial(ctx, "", network, 0)
		}}
		return Verifier{Transport: via, Vendor: w.Vendor()}.Verify(t.Context(), Request{Target: "https://db.example.com", Owner: custodytest.Key("owner")})
	}
	done, err := visit(honest, nil)
	w.Must(err)
	if !hasLink(done.Report, chain.KindSite, chain.OK, "is self-signed") || done.Protection() != chain.ProtectionUnchecked || !strings.Contains(done.Conclusion(), "this connection ends") {
		t.Fatalf("%s\n%+v", done.Conclusion(), done.Links)
	}
	served, err := done.Chain.Encode()
	w.Must(err)
	if strings.Contains(string(served), "PASSWORD") {
		t.Error("the chain has a secret")
	}
	if second, err := visit(serveGuest(w), nil); err != nil || !second.Holds() || second.SiteKey == done.SiteKey {
		t.Errorf("another boot: %+v, %v", second.Report, err)
	}

	for name, tc := range map[string]struct {
		change func(c *chain.Chain, ownKey []byte)
		text   string
	}{
		"replays the chain": {func(*chain.Chain, []byte) {}, "outside the guest"},
		"swaps the key":     {func(c *chain.Chain, key []byte) { c.Site.Key = key }, "has signed"},
		"signs its own key": {func(c *chain.Chain, key []byte) { c.Site = chainfile.SignSiteKey(custodytest.PrivateKey("n1"), key) }, "has signed"},
		"redirects":         {nil, "not come directly"},
	} {
		var forged []byte
		impostor := httptest.NewUnstartedServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
			if tc.change == nil {
				http.Redirect(rw, r, "https://db.example.com:8443"+r.URL.Path, http.StatusFound)
				return
			}
			_, _ = rw.Write(forged) // the visitor notices a failure
		}))
		impostor.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)
		impostor.StartTLS()
		defer impostor.Close()
		trusts := []*tls.Config{{InsecureSkipVerify: true}} // as if an authority had certified it
		if tc.change != nil {
			c, err := chain.Decode(served)
			w.Must(err)
			tc.change(c, impostor.Certificate().RawSubjectPublicKeyInfo)
			forged, err = c.Encode()
			w.Must(err)
			trusts = append(trusts, nil)
		}
		for _, trust := range trusts {
			if got, err := visit(impostor.Listener.Addr().String(), trust); err != nil || !hasLink(got.Report, chain.KindSite, chain.Failed, tc.text) {
				t.Errorf("an ingress that ends TLS and %s: %+v, %v", name, got.Report, err)
			}
		}
	}
}

func TestASelfSignedCertificateIsNotBlamedForOtherFaults(t *testing.T) {
	w := custodytest.New(t, run.ConfidentialLocked)
	unpublished := serveGuest(w)
	plain := httptest.NewServer(http.RedirectHandler("https://db.example.com:8443"+chainfile.Path, http.StatusPermanentRedirect))
	defer plain.Close()
	via := &http.Transport{DialContext: func(ctx context.Context, network, asked string) (net.Conn, error) {
		if strings.HasSuffix(asked, ":80") {
			return dialerTo(plain.Listener.Addr().String()).Dial(ctx, "", network, 0)
		}
		return dialerTo(unpublished).Dial(ctx, "", network, 0)
	}}
	for target, want := range map[string]struct {
		code int
		hint string
	}{
		"https://db.example.com": {api.ExitNotFound, "form verify INSTANCE --publish"},
		"http://db.example.com":  {api.ExitUsage, "form verify https://db.example.com:8443"},
	} {
		_, err := Verifier{Transport: via}.Verify(t.Context(), Request{Target: target})
		if err == nil {
			t.Fatalf("%s is verified", target)
		}
		if text, hints, code := client.Explain(err); code != want.code || !strings.HasSuffix(hints[0].String(), want.hint) {
			t.Errorf("%s: exit %d, %s, %q", target, code, text, hints)
		}
	}
}
