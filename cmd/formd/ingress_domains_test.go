package main

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/await"
	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/app/secrets"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/sites"
	verbs "github.com/formthefog/formation/cmd/internal/owner/conn/client"
	route "github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/admin"
	"github.com/formthefog/formation/cmd/internal/protocol/accesslog"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/testing/acmetest"
	"github.com/formthefog/formation/internal/testing/dnstest"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

// domainRig is an ingress with fake VMs, Pebble, and a DNS server.
type domainRig struct {
	t           *testing.T
	node        *proc
	dns         *dnstest.Server
	authority   *acmetest.Authority
	http, https int
}

func newDomainRig(t *testing.T, certificateLife time.Duration) *domainRig {
	testtier.NeedSlow(t)
	t.Parallel()
	r := &domainRig{t: t, dns: dnstest.Start(t), http: freePublicPort(t), https: freePublicPort(t)}
	r.authority = acmetest.Start(t, r.dns, r.http, r.https, certificateLife)
	r.node = newProc(t, "--accept", "any", "--ingress", "--ingress-http", fmt.Sprint("127.0.0.1:", r.http), "--ingress-https", fmt.Sprint("127.0.0.1:", r.https),
		"--ingress-acme", r.authority.Directory, "--ingress-resolver", r.dns.Address.String(), "--ingress-domain", "apps.test")
	r.node.env = []string{"SSL_CERT_FILE=" + r.authority.RootsFile}
	r.node.start()
	return r
}

// newOwner returns an operator of the node, or else a member who has joined with a ticket.
func (r *domainRig) newOwner(key ed25519.PrivateKey, isOperator bool) *dataRig {
	o := &dataRig{t: r.t, ctx: r.t.Context(), procs: []*proc{r.node}, key: key}
	o.cfg = verbs.Config{Route: route.Route{Socket: r.node.socket()}, Store: &verbs.Store{Dir: r.t.TempDir()}, Key: func() (ed25519.PrivateKey, error) { return key, nil }}
	if !isOperator {
		o.cfg.Route = route.Route{Peers: r.node.addrs, Ticket: new(nodetest.ParseTicket(r.t, r.node.ticket()))}
	}
	o.dial()
	return o
}

// shipSite runs an app that exposes port 80, and returns what form ship would say.
func shipSite(o *dataRig, name string, isPublic bool, rules ...domain.Rule) (id, said string) {
	o.must(o.cfg.Store.Use(o.ctx, func(s *store.Store) error {
		root, err := s.Pack(o.ctx, (&client{t: o.t, owner: o.key, store: s}).pack(""))
		if err == nil {
			root.Run.Expose = []rootnode.Port{{Port: 80, Proto: "tcp", Public: isPublic}}
			o.pack, err = s.PutPack(o.ctx, *root, o.key)
		}
		return err
	}))
	shipped, err := ship.Run(o.ctx, o.c, ship.Request{Pack: o.pack, Name: name, Replicas: 1, Domains: owndomain.Edit{Ensure: rules}})
	o.must(err)
	o.must(await.Ready(o.ctx, o.c, shipped.ID, await.Release{Pack: o.pack.String()}))
	return shipped.ID, announceSite(o, shipped.ID)
}

func announceSite(o *dataRig, id string) string {
	var said strings.Builder
	i, err := o.c.API().Instance(o.ctx, id)
	o.must(err)
	o.must(sites.Announce(progress.WithObserver(o.ctx, func(e progress.Event) { said.WriteString(e.Text + "\n") }), o.c, i))
	return said.String()
}

// fetch returns the status, the Location and the body. It verifies the certificate.
func (r *domainRig) fetch(url string) (string, *http.Response, error) {
	port := r.http
	if strings.HasPrefix(url, "https") {
		port = r.https
	}
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: r.authority.Roots},
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, fmt.Sprint("127.0.0.1:", port))
		}}
	res, err := (&http.Client{Transport: transport, Timeout: time.Minute, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}).Get(url)
	if err != nil {
		return "", nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	return fmt.Sprintf("%d %s%s", res.StatusCode, res.Header.Get("Location"), body), res, err
}

func (r *domainRig) awaitAnswer(url, want string) (res *http.Response) {
	r.t.Helper()
	testwait.UntilNil(r.t, 2*time.Minute, url+" to answer "+want, func() (err error) {
		var got string
		if got, res, err = r.fetch(url); err == nil && !strings.HasPrefix(got, want) {
			err = fmt.Errorf("it answers %q", got)
		}
		return err
	})
	return res
}

func wantSaid(t *testing.T, said string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(said, want) {
			t.Errorf("%q is missing in:\n%s", want, said)
		}
	}
}

func TestOwnDomainOnOnesOwnIngressNeedsOneRecord(t *testing.T) {
	r := newDomainRig(t, time.Hour)
	o := r.newOwner(nodetest.NewKey(t), true)
	id, said := shipSite(o, "web", false, domain.Rule{Host: "shop.test"})
	wantSaid(t, said, "shop.test. A 127.0.0.1", "reads the site's traffic")
	if strings.Contains(said, "TXT") {
		t.Errorf("an operator is asked for a proof:\n%s", said)
	}
	r.awaitAnswer("http://shop.test/", "200 hello from "+id) // no redirect without a certificate
	if _, err := sites.Check(o.ctx, o.c, "", domain.Rule{}); err == nil {
		t.Error("the check passes without a DNS record")
	}
	started := *o.instance("web").Replicas[0].StartedAt

	r.dns.Set("shop.test. A 127.0.0.1")
	r.awaitAnswer("http://shop.test/a?b", "308 https://shop.test/a?b") // no client has asked for the certificate
	r.awaitAnswer("https://shop.test/", "200 hello from "+id)
	wantSaid(t, announceSite(o, id), fmt.Sprintf("public: https://shop.test:%d\n", r.https))
	if findings, err := sites.Check(o.ctx, o.c, "", domain.Rule{}); err != nil || len(findings) != 1 || findings[0].Certificate != api.CertificateValid {
		t.Errorf("the check finds %+v, %v", findings, err)
	}

	r.dns.Set("www.shop.test. A 127.0.0.1")
	other, _ := shipSite(o, "api", false, domain.Rule{Host: "shop.test", Path: "/api", Port: 9000, HSTS: true})
	o.must(sites.Change(o.ctx, o.c, o.instance("web"), owndomain.Edit{Set: []domain.Rule{{Host: "www.shop.test", Redirect: "shop.test"}}}, false))
	r.awaitAnswer("https://www.shop.test/x", "308 https://shop.test/x")
	if res := r.awaitAnswer("https://shop.test/api/v1", "200 hello from "+other); res.Header.Get("Strict-Transport-Security") == "" {
		t.Errorf("no HSTS in %v", res.Header)
	}
	r.awaitAnswer("https://shop.test/apiary", "200 hello from "+id)

	shipSite(o, "web", false) // keeps the domains
	_, err := sites.Remove(o.ctx, o.c, "shop.test/api", "")
	o.must(err)
	r.awaitAnswer("https://shop.test/api/v1", "200 hello from "+id)
	if now := o.instance("web"); !now.Replicas[0].StartedAt.Equal(started) || now.Spec.Restart != 0 || len(now.Spec.Domains) != 2 {
		t.Errorf("after changes of its domains, the instance that started at %v is %+v", started, now)
	}
}

func TestEveryDomainNeedsThePasswordOfItsInstance(t *testing.T) {
	r := newDomainRig(t, time.Hour)
	o := r.newOwner(nodetest.NewKey(t), true)
	id, _ := shipSite(o, "web", false, domain.Rule{Host: "shop.test"}, domain.Rule{Host: "blog.test", Path: "/admin", Port: 9000})
	other, _ := shipSite(o, "blog", false, domain.Rule{Host: "blog.test"})
	r.awaitAnswer("http://blog.test/admin", "200 hello from "+id)
	if _, err := secrets.SetSitePassword(o.ctx, o.c, o.instance("web"), secrets.SitePassword{Password: "tulip-field-42", Except: []int{9000}}); err == nil {
		t.Error("the port of a domain is excepted from the password")
	}
	_, err := secrets.SetSitePassword(o.ctx, o.c, o.instance("web"), secrets.SitePassword{Password: "tulip-field-42"})
	o.must(err)
	for _, address := range []string{"shop.test/", "blog.test/admin/x"} {
		if got, _, err := r.fetch("http://" + address); strings.HasPrefix(got, "200") {
			t.Errorf("%s answers %q, %v", address, got, err)
		}
		r.awaitAnswer("http://guest:tulip-field-42@"+address, "403 this site has a password")
	}
	r.awaitAnswer("http://blog.test/", "200 hello from "+other)
	for _, host := range []string{"shop.test", "blog.test"} {
		r.dns.Set(host + ". A 127.0.0.1")
	}
	for _, address := range []string{"shop.test/", "blog.test/admin/x"} {
		r.awaitAnswer("https://"+address, "401")
		r.awaitAnswer("http://"+address, "308 https://"+address)
		r.awaitAnswer("https://guest:tulip-field-42@"+address, "200 hello from "+id)
	}
	ingress, err := o.c.APIOf(o.ctx, o.instance("web").Replicas[0].Node)
	o.must(err)
	testwait.UntilNil(t, time.Minute, "the request in the access log", func() error {
		page, err := ingress.AccessLog(o.ctx, id, accesslog.Query{})
		if err == nil && !slices.ContainsFunc(page.Entries, func(e accesslog.Entry) bool { return e.Host == "blog.test" && e.Status == http.StatusUnauthorized }) {
			err = fmt.Errorf("it has %+v", page)
		}
		return err
	})
}

func TestALimitedKeyShipsWithTheSameDomainsOnly(t *testing.T) {
	r := newDomainRig(t, time.Hour)
	o, job := r.newOwner(nodetest.NewKey(t), true), r.newOwner(nodetest.NewKey(t), false)
	shop := domain.Rule{Host: "shop.test"}
	id, _ := shipSite(o, "web", false, shop)
	o.must(admin.SetDevice(o.ctx, o.c, crdt.Device{Key: stmt.KeyOf(job.key), May: "deploy:web"}))
	job.cfg.ActsFor = stmt.KeyOf(o.key)
	job.dial()
	_, said := shipSite(job, "web", true, shop)
	wantSaid(t, said, "shop.test. A 127.0.0.1")
	r.awaitAnswer("http://shop.test/", "200 hello from "+id)
	_, shipped := ship.Run(job.ctx, job.c, ship.Request{Pack: job.pack, Name: "web", Domains: owndomain.Edit{Ensure: []domain.Rule{{Host: "bank.test"}}}})
	signed := edit.Spec(job.ctx, job.c, o.instance("web"), func(s *appspec.Spec) { s.Domains = nil })
	if verbs.ExitCode(shipped) != api.ExitNotAllowed || verbs.ExitCode(signed) != api.ExitNotAllowed {
		t.Errorf("a ship with another domain: %v; a removal: %v", shipped, signed)
	}
}

func TestOnlyTheOwnerThatDNSNamesIsServed(t *testing.T) {
	r := newDomainRig(t, time.Hour)
	lowKey, highKey := nodetest.NewKey(t), nodetest.NewKey(t)
	if stmt.KeyOf(lowKey).Compare(stmt.KeyOf(highKey)) > 0 {
		lowKey, highKey = highKey, lowKey
	}
	high, low := r.newOwner(highKey, false), r.newOwner(lowKey, false)
	r.dns.Set("shop.test. A 127.0.0.1")
	first, said := shipSite(high, "web", true, domain.Rule{Host: "shop.test"})
	proof := fmt.Sprintf("_formation.shop.test. TXT %q", reach.ProofText(stmt.KeyOf(highKey)))
	wantSaid(t, said, proof, fmt.Sprintf("public: https://web.apps.test:%d\n", r.https))
	if strings.Contains(said, "shop.test. A") {
		t.Errorf("the owner is asked for a record that exists:\n%s", said)
	}
	second, said := shipSite(low, "web", true, domain.Rule{Host: "shop.test"})
	if strings.Contains(said, "//web.apps.test") {
		t.Errorf("the second owner is told the first one's name:\n%s", said)
	}
	r.awaitAnswer("http://shop.test/", "404")

	r.dns.Set(proof)
	r.awaitAnswer("https://shop.test/", "200 hello from "+first)
	if findings, err := sites.Check(low.ctx, low.c, "", domain.Rule{}); err == nil || len(findings) != 1 || !strings.Contains(findings[0].Problem, "names another owner") {
		t.Errorf("the other owner's check finds %+v, %v", findings, err)
	}

	high.killAll()
	r.awaitAnswer("https://shop.test/", "200 hello from "+first)
	r.awaitAnswer("http://web."+names.Label(stmt.KeyOf(lowKey))+".apps.test/", "200 hello from "+second)
	if got, _, err := r.fetch("http://web.apps.test/"); !strings.HasPrefix(got, "200 hello from "+first) {
		t.Errorf("after a restart, the short name answers %q, %v", got, err)
	}

	r.dns.Set(fmt.Sprintf("_formation.shop.test. TXT %q", reach.ProofText(stmt.KeyOf(lowKey))))
	r.awaitAnswer("https://shop.test/", "200 hello from "+second)
}

func TestCertificatesAreRenewedOnAFastClock(t *testing.T) {
	r := newDomainRig(t, 12*time.Second)
	r.dns.Set("shop.test. A 127.0.0.1")
	id, _ := shipSite(r.newOwner(nodetest.NewKey(t), true), "web", false, domain.Rule{Host: "shop.test"})
	serials := map[string]bool{}
	testwait.Until(t, 3*time.Minute, "two renewals", func() bool {
		serials[r.awaitAnswer("https://shop.test/", "200 hello from "+id).TLS.PeerCertificates[0].SerialNumber.String()] = true
		return len(serials) == 3
	})
}
