package routes

import (
	"errors"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/wg/ingress"
)

func (w *world) addWithDomains(id string, owner int, domains ...string) {
	w.add(id, id, owner, "80/tcp", 1)
	w.specs[len(w.specs)-1].Domains = domains
}

// provenFor returns a Config.CheckProof for which DNS names one owner.
func provenFor(owner int) func(string, stmt.Key) error {
	return func(_ string, k stmt.Key) error {
		if k != key('o', owner) {
			return errors.New("another owner")
		}
		return nil
	}
}

func TestDNSGivesAHostWithAllItsPathsToOneOwner(t *testing.T) {
	w := &world{}
	w.addWithDomains("a", 1, "shop.test", "shop.test/pay")
	w.addWithDomains("b", 2, "shop.test")
	w.addWithDomains("operators", 3, "shop.test")
	for _, c := range []struct {
		proven    int
		operators []stmt.Key
		want      string
	}{{0, nil, ""}, {1, nil, "a"}, {2, nil, "b"}, {0, []stmt.Key{key('o', 3)}, "operators"}, {2, []stmt.Key{key('o', 3)}, "b"}} {
		table := BuildTable(w, Config{PriorityOwners: c.operators, CheckProof: provenFor(c.proven)})
		if _, hasPath := table.Sites["shop.test/pay"]; table.Sites["shop.test"].Instance != c.want || hasPath != (c.want == "a") {
			t.Errorf("%+v: the sites are %+v", c, table.Sites)
		}
	}
}

func TestNoOtherOwnerTakesANameOrPortFromARunningSite(t *testing.T) {
	w, c := &world{}, Config{Domains: []string{"apps.test"}, Low: 80, High: 80}
	w.add("holder", "web", 5, "80/tcp public", 1)
	c.Holders = BuildTable(w, c).Holders
	w.add("lower-key", "web", 1, "80/tcp public", 2)
	w.add("operators", "web", 6, "80/tcp public", 3)
	w.addWithDomains("proven", 2, "web.apps.test", "web.apps.test/login")
	c.PriorityOwners, c.CheckProof = []stmt.Key{key('o', 6)}, provenFor(2)
	w.claims[0].Ready = false // as in a restart
	table := BuildTable(w, c)
	port := table.Ports[ingress.Port{Network: "tcp", Number: 80}]
	if site := table.Sites["web.apps.test"]; len(table.Sites) != 1 || site.Instance != "holder" || len(port.Replicas) != len(site.Replicas) || len(port.Replicas) > 0 && port.Replicas[0] != site.Replicas[0] {
		t.Errorf("the routes are %+v", table.Desired)
	}
	if names := table.Names["lower-key"]; len(names) != 1 || names[0].State != api.SiteTaken {
		t.Errorf("the other owner is told %+v", names)
	}
	w.specs[0].Phase = appspec.PhaseStopped
	if got := BuildTable(w, c).Sites["web.apps.test"].Instance; got != "proven" {
		t.Errorf("once the holder is stopped, %q has the name", got)
	}
}

func TestASiteWithAPasswordPrefersHTTPSUnderEveryName(t *testing.T) {
	w := &world{}
	w.add("i", "web", 1, "80/tcp public", 1)
	w.specs[0].Labels, w.specs[0].Domains = map[string]string{sitepass.Label: "checked"}, []string{"shop.test", "lan.test allow-http"}
	sites := BuildTable(w, Config{Domains: []string{"apps.test"}, Zones: []string{"apps.test"}, CheckProof: provenFor(1)}).Sites
	if len(sites) != 4 {
		t.Fatalf("the sites are %+v", sites)
	}
	for name, site := range sites {
		if site.PreferHTTPS == (name == "lan.test") {
			t.Errorf("%s prefers HTTPS: %v", name, site.PreferHTTPS)
		}
	}
}

func TestAConfidentialDomainIsPassedThroughOrRefused(t *testing.T) {
	w := &world{}
	w.add("i", "web", 1, "80/tcp public", 1)
	w.specs[0].Grant, w.specs[0].Domains = &appspec.Grant{}, []string{"shop.test", "a.test/path", "b.test port=81", "c.test allow-http", "d.test redirect=shop.test", "e.test hsts"}
	w.addWithDomains("plain", 1, "shop.test/api")
	sites := BuildTable(w, Config{CheckProof: provenFor(1)}).Sites
	if s := sites["shop.test"]; len(sites) != 1 || !s.PassThrough || s.Port != reach.SiteTLSPort {
		t.Errorf("the sites are %+v", sites)
	}
}

func TestAnOwnerLearnsThatItsOtherInstanceHasTheName(t *testing.T) {
	w := &world{}
	w.addWithDomains("a", 1, "shop.test")
	w.addWithDomains("b", 1, "shop.test")
	if got := BuildTable(w, Config{CheckProof: provenFor(1)}).Names["b"]; len(got) != 1 || !got[0].TakenByOwner {
		t.Errorf("the owner is told %+v", got)
	}
}

func TestAnOperatorLearnsThatDNSNamesAnotherOwner(t *testing.T) {
	w := &world{}
	w.addWithDomains("proven", 1, "shop.test")
	w.addWithDomains("operators", 2, "shop.test")
	got := BuildTable(w, Config{PriorityOwners: []stmt.Key{key('o', 2)}, CheckProof: provenFor(1)}).Names["operators"]
	if len(got) != 1 || got[0].State != api.SiteUnproven || got[0].Reason != "another owner" || !got[0].NeedsProof {
		t.Errorf("the operator is told %+v", got)
	}
}

func TestADomainEndsOnlyWithAReleaseThatIsReady(t *testing.T) {
	w := &world{}
	w.addWithDomains("web", 1, "shop.test file")
	s := &w.specs[0]
	s.Pack, s.Generation = "bafyreigdyrzt5sfp7udm7hu76uh7y26nf3efuylqabf3oclgtqy55fbzdi", 1
	first := *s
	release := func(fallback appspec.Spec) {
		s.Restart++
		if err := s.SetFallback(&fallback, nil, time.Minute); err != nil {
			t.Fatal(err)
		}
		s.Generation++
		w.claims[0].Release = crdt.ReleaseState{Trial: s.Fallback.From, Undone: "it exits"}
	}
	expect := func(when, instance string) {
		t.Helper()
		site := BuildTable(w, Config{CheckProof: provenFor(1), Holders: Holders{"shop.test": {s.Owner, "web"}}}).Sites["shop.test"]
		if site.Instance != instance || instance != "" && site.Port != 80 {
			t.Errorf("%s: got %+v, want %q", when, site, instance)
		}
	}
	s.Domains, s.Expose = nil, nil
	release(first)
	s.Domains = reach.KeepFormerDomains(&first, s)
	expect("undone", "web")
	undone := *s
	s.RestartBoth()
	expect("restarted", "web")
	*s = undone
	release(first)
	expect("a delegate's release is undone too", "web")

	w.addWithDomains("other", 1, "shop.test")
	expect("the owner has moved it", "other")
	w.specs, s = w.specs[:1], &w.specs[0]

	w.claims[0].Release, w.claims[0].SpecGeneration = crdt.ReleaseState{}, s.Generation
	expect("ready", "")
	s.Expose = first.Expose
	release(*s)
	expect("a later release is undone", "")
}
