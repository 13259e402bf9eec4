package main

import (
	"crypto/rand"
	"crypto/rsa"
	"fmt"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/node/self/nodetest"
	"github.com/formthefog/formation/cmd/internal/owner/app/sites"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/cmd/internal/protocol/sitecert"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
	"github.com/formthefog/formation/internal/testing/certtest"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// bring returns the addition of a host with a certificate, whose root the rig's visitors then trust.
func (r *domainRig) bring(host string, f certtest.Files) sites.Addition {
	cert, err := sitecert.Parse(host, time.Now(), f.Leaf, f.Intermediate, f.Key)
	if err != nil {
		r.t.Fatal(err)
	}
	r.authority.Roots.AppendCertsFromPEM(f.Root)
	return sites.Addition{Host: host, Certificate: cert, IsNamed: func(string) bool { return false }}
}

func (r *domainRig) isServedWith(url, instance string, a sites.Addition) bool {
	return r.awaitAnswer(url, "200 hello from "+instance).TLS.PeerCertificates[0].Equal(a.Certificate.Leaf)
}

func addSite(o *dataRig, a sites.Addition) error {
	_, err := sites.Add(o.ctx, o.c, o.instance("web"), a)
	return err
}

func TestAWildcardIsServedWithItsOwnersCertificate(t *testing.T) {
	const wildcard = "*.shop.test"
	r := newDomainRig(t, time.Hour)
	o := r.newOwner(nodetest.NewKey(t), true)
	id, _ := shipSite(o, "web", false)
	wantSaid(t, fmt.Sprint(addSite(o, sites.Addition{Host: wildcard})), "cannot get a certificate")

	first := r.bring(wildcard, certtest.Issue(nil, time.Now().AddDate(0, 0, 3), wildcard))
	first.HSTS = true
	o.must(addSite(o, first))
	wantSaid(t, announceSite(o, id), "*.shop.test. A 127.0.0.1")
	if _, err := sites.Check(o.ctx, o.c, "", domain.Rule{}); err == nil {
		t.Error("the check passes without a DNS record")
	}
	r.awaitAnswer("http://a.shop.test/x", "308 https://a.shop.test/x")
	r.awaitAnswer("http://a.b.shop.test/", "404")
	r.awaitAnswer("http://shop.test/", "404")
	wantSaid(t, fmt.Sprint(attention.Find(nil, []api.Instance{o.instance("web")})), "your certificate of *.shop.test expires on")

	r.dns.Set("api.shop.test. A 127.0.0.1")
	other, _ := shipSite(o, "api", false, domain.Rule{Host: "api.shop.test"}, domain.Rule{Host: "a.shop.test", Path: "/api"})
	if !r.isServedWith("https://a.shop.test/api", other, first) || !r.isServedWith("https://a.shop.test/", id, first) ||
		r.isServedWith("https://api.shop.test/", other, first) {
		t.Error("the certificate does not serve exactly the names of its wildcard")
	}

	largest, err := rsa.GenerateKey(rand.Reader, 4096)
	o.must(err)
	renewed := r.bring(wildcard, certtest.Issue(largest, time.Now().AddDate(0, 2, 0), wildcard))
	o.must(addSite(o, renewed))
	if i := o.instance("web"); !r.isServedWith("https://b.shop.test/", id, renewed) || i.Spec.Domains[0] != "*.shop.test hsts" || i.OwnCertificates[wildcard].Due {
		t.Errorf("after the renewal: %v, %v", i.Spec.Domains, i.OwnCertificates)
	}

	_, err = sites.Remove(o.ctx, o.c, wildcard, "")
	o.must(err)
	wantSaid(t, fmt.Sprint(addSite(o, sites.Addition{Host: wildcard})), "cannot get a certificate")
}

func TestAStrangersIngressGetsAKeyOnlyByName(t *testing.T) {
	const wildcard = "*.shop.test"
	r := newDomainRig(t, time.Hour)
	o := r.newOwner(nodetest.NewKey(t), false)
	id, _ := shipSite(o, "web", false)
	a := r.bring(wildcard, certtest.Issue(nil, time.Now().AddDate(0, 2, 0), wildcard))
	wantSaid(t, fmt.Sprint(addSite(o, a)), "none that is yours")
	if len(o.instance("web").Spec.Domains) > 0 {
		t.Error("the refused command has added the domain")
	}
	a.Ingresses = []stmt.Key{o.instance("web").Replicas[0].Node}
	o.must(addSite(o, a))
	if _, _, err := r.fetch("https://a.shop.test/"); err == nil {
		t.Error("the certificate is served without a proof")
	}
	wantSaid(t, announceSite(o, id), "_formation.shop.test. TXT")
	r.dns.Set(fmt.Sprintf("_formation.shop.test. TXT %q", reach.ProofText(stmt.KeyOf(o.key))))
	r.awaitAnswer("https://a.shop.test/", "200 hello from "+id)
	a.Ingresses = nil
	wantSaid(t, fmt.Sprint(addSite(o, a)), "would lose it")
}

func TestAnIngressOrdersACertificateOnceTheOwnersHasExpired(t *testing.T) {
	r := newDomainRig(t, time.Hour)
	o := r.newOwner(nodetest.NewKey(t), true)
	id, _ := shipSite(o, "web", false)
	r.dns.Set("shop.test. A 127.0.0.1")
	a := r.bring("shop.test", certtest.Issue(nil, time.Now().Add(5*time.Second), "shop.test"))
	o.must(addSite(o, a))
	testwait.Until(t, time.Minute, "another certificate", func() bool { return !r.isServedWith("https://shop.test/", id, a) })
	if time.Now().Before(a.Certificate.Leaf.NotAfter) {
		t.Error("the owner's certificate was replaced while it was valid")
	}
}
