package sites

import (
	"errors"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/protocol/domain"
	"github.com/formthefog/formation/internal/text/progress"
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
