package sites

import (
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/domain"
)

var shop = domain.Rule{Host: "shop.test"}

// answerWith returns the answer of an ingress about shop.
func answerWith(name, address string, site api.Site) Ingress {
	site.Host, site.Own = shop.Host, true
	return Ingress{Name: name, Sites: api.Sites{Addresses: []string{address}, HTTPSPort: 443, Sites: []api.Site{site}}}
}

func surveyShop(answers ...Ingress) Survey {
	return Survey{Instance: api.Instance{Name: "web", Spec: api.Spec{Expose: []string{"80/tcp"}, Domains: []string{shop.String()}}}, Ingresses: answers}
}

func listenToAdvice(t *testing.T, s Survey) (said string) {
	s.Advise(progress.WithObserver(t.Context(), func(e progress.Event) { said += e.Text + "\n" }), shop)
	return said
}

func TestADomainWhosePortIsClosedDoesNotWork(t *testing.T) {
	const closed = "nothing answers on port 80 of the instance"
	for _, certificate := range []string{api.CertificateValid, api.CertificateWaiting} {
		s := surveyShop(answerWith("s1", "192.0.2.1", api.Site{State: api.SiteServed, Certificate: certificate, PortProblem: closed}))
		if f, said := s.Findings(shop)[0], listenToAdvice(t, s); f.Problem != closed || s.ShortestURL() != "" || !strings.Contains(said, closed) {
			t.Errorf("%s: the problem is %q, the URL %q, and the advice %q", certificate, f.Problem, s.ShortestURL(), said)
		}
	}
}

func TestAnIngressWithoutTheOwnersCertificateDoesNotCount(t *testing.T) {
	s := surveyShop(answerWith("old", "192.0.2.1", api.Site{State: api.SiteServed, Certificate: api.CertificateValid}))
	s.Instance.OwnCertificates = map[string]api.OwnCertificate{shop.Host: {}}
	if f := s.Findings(shop)[0]; !strings.Contains(f.Problem, "lacks your certificate") {
		t.Errorf("the problem is %q", f.Problem)
	}
}

func TestAdviceLeavesARightAddressAlone(t *testing.T) {
	elsewhere := answerWith("s2", "192.0.2.2", api.Site{State: api.SiteServed, DNSProblem: "it leads elsewhere"})
	for _, c := range []struct {
		s1           Ingress
		want         string
		namesAddress bool
	}{
		{answerWith("s1", "192.0.2.1", api.Site{State: api.SiteTaken, TakenByOwner: true, LeadsHere: true}), "once your other instance", false},
		{answerWith("s1", "192.0.2.1", api.Site{State: api.SiteUnproven, LeadsHere: true}), "_formation.shop.test. TXT", false},
		{answerWith("s1", "192.0.2.1", api.Site{State: api.SiteTaken, LeadsHere: true}), "A 192.0.2.2", true},
		{answerWith("s1", "192.0.2.1", api.Site{State: api.SiteUnproven}), "A 192.0.2.2", true},
		{Ingress{Name: "s1", Err: errors.New("it does not answer")}, "already leads to the ingress s1", true},
	} {
		if said := listenToAdvice(t, surveyShop(elsewhere, c.s1)); !strings.Contains(said, c.want) || strings.Contains(said, "shop.test. A") != c.namesAddress {
			t.Errorf("with %+v, the advice is:\n%s", c.s1.Sites.Sites, said)
		}
	}
}

// withKeys gives each ingress a key of its own.
func withKeys(answers ...Ingress) []Ingress {
	for at := range answers {
		answers[at].Node = stmt.Key{byte(at + 1)}
	}
	return answers
}

func TestAdviceNamesSeveralIngressesButNoStranger(t *testing.T) {
	lacksRecord := api.Site{State: api.SiteServed, DNSProblem: "it has no address"}
	var answers []Ingress
	for _, n := range "1234" {
		answers = append(answers, answerWith("s"+string(n), "192.0.2."+string(n), lacksRecord))
	}
	s := surveyShop(withKeys(answers...)...)
	if said := listenToAdvice(t, s); strings.Count(said, "shop.test. A ") != enoughIngresses {
		t.Errorf("in a private network, the advice is:\n%s", said)
	}
	s.isAmongStrangers, s.Ingresses[0].isOwn, s.Ingresses[1].isOwn = true, true, true
	if said := listenToAdvice(t, s); strings.Count(said, "shop.test. A ") != 2 || strings.Contains(said, "192.0.2.3") {
		t.Errorf("among strangers, the advice is:\n%s", said)
	}
}

func TestEveryAddressOfANameIsJudged(t *testing.T) {
	first, second := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	servedAt := func(a netip.Addr, certificate string) Ingress {
		return answerWith("s", a.String(), api.Site{State: api.SiteServed, LeadsHere: true, Certificate: certificate, Addresses: []netip.Addr{first, second}, OwnAddresses: []netip.Addr{a}})
	}
	for want, other := range map[string]Ingress{
		"":                                servedAt(second, api.CertificateValid),
		"where it does not work":          servedAt(second, api.CertificateFailed),
		"A 192.0.2.2 leads to no ingress": {Name: "s2", Err: errors.New("it does not answer")},
	} {
		s, said := surveyShop(withKeys(servedAt(first, api.CertificateValid), other)...), ""
		found := s.warnOfBadAddresses(progress.WithObserver(t.Context(), func(e progress.Event) { said += e.Text }), s.Findings(shop))
		if found != (want != "") || !strings.Contains(said, want) {
			t.Errorf("found %v, said %q; want %q", found, said, want)
		}
	}
}
