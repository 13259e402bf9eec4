package edit_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/owndomain"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/cmd/internal/protocol/siteurls"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/internal/domain"
)

func TestOnlyAnAcceptedEditOfDomainsWarns(t *testing.T) {
	t.Parallel()
	c := clienttest.NewNode(t).Dial()
	spec := appspec.Spec{
		Name:    "web",
		Expose:  []string{"80/tcp public", "7001/tcp public"},
		Labels:  map[string]string{sitepass.Label: "on"},
		Domains: []string{"a.test redirect=b.test"},
	}
	for _, tt := range []struct {
		rule, warning string
		isRefused     bool
	}{
		{"b.test redirect=a.test", "", true},
		{"b.test port=80", "", false},
		{"b.test port=9000", "", false},
		{"b.test port=7001", "public port 7001 of web", false},
	} {
		ctx, h := clienttest.Listen(t)
		_, err := edit.PlanDomains(ctx, c, owndomain.Edit{Set: domain.Rules([]string{tt.rule})}, spec, nil)
		said := strings.Join(h.Texts(progress.TypeWarning), "\n")
		if (err != nil) != tt.isRefused || (said == "") != (tt.warning == "") || !strings.Contains(said, tt.warning) {
			t.Errorf("%s: got %v, and the warnings %q", tt.rule, err, said)
		}
	}
}

func TestTheFallbackKeepsTheDomainsOfItsFile(t *testing.T) {
	r := shiptest.NewReleases(t)
	ship := func(files string, rules ...string) {
		r.Ship(files, ship.Request{Domains: owndomain.Edit{HasFile: true, File: domain.Rules(rules)}})
	}
	expect := func(want string) {
		t.Helper()
		if got := strings.Join(r.Instance().Spec.Domains, ", "); got != want {
			t.Fatalf("got %q, want %q; the spec has %q", got, want, r.Spec().Domains)
		}
	}
	ship("one", "a.test port=80", "b.test port=80")
	for _, files := range []string{"broken", "still broken"} {
		ship(files, "b.test port=81")
		r.Claim(r.First, crdt.ReleaseState{Trial: r.Spec().Fallback.From, Undone: "it exits"})
		expect("a.test port=80 file, b.test port=80 file")
	}
	must(t, edit.SignNext(t.Context(), r.Client, r.Instance(), edit.Edit{Basis: edit.OnServing}))
	expect("b.test port=80 file, a.test port=80 file")
	ship("two", "b.test port=81")
	ready := r.Spec()
	r.Claim(ready, crdt.ReleaseState{})
	expect("b.test port=81 file")
	ship("two", "b.test port=81")
	if r.Spec().Generation != ready.Generation {
		t.Error("a ship without changes has signed one")
	}
	ship("three", "b.test port=81")
	if len(r.Spec().Domains) != 1 {
		t.Errorf("former domains outlast their release: %q", r.Spec().Domains)
	}
}

func TestAReleaseOpensNothingOfThePreviousOne(t *testing.T) {
	r := shiptest.NewReleases(t)
	expect := func(when string, want ...string) {
		t.Helper()
		served := reach.AsServed(r.State.View(), r.Spec())
		var got []string
		for _, p := range reach.PublicPorts(&served) {
			got = append(got, p.String())
		}
		if got = append(got, served.Domains...); !slices.Equal(got, want) {
			t.Fatalf("%s, visitors reach %q, want %q; the spec has %q", when, got, want, r.Spec().Domains)
		}
	}
	shipOpen := func(files string) {
		var public packer.Overrides
		must(t, public.Add("public", "80"))
		file := owndomain.Edit{HasFile: true, File: domain.Rules([]string{"shop.test"})}
		r.Ship(files, ship.Request{Overrides: public, Domains: file})
	}
	for _, files := range []string{"broken", "still broken"} {
		shipOpen(files)
		expect("on trial")
		r.Claim(r.First, crdt.ReleaseState{Trial: r.Spec().Fallback.From, Undone: "it exits"})
		expect("undone")
	}
	must(t, edit.SignNext(t.Context(), r.Client, r.Instance(), edit.Edit{Basis: edit.OnServing}))
	expect("given up")
	shipOpen("two")
	r.BecomeReady()
	expect("ready", "80/tcp public", "shop.test file")
}

func TestAnUndoneReleaseHasNoURL(t *testing.T) {
	r := shiptest.NewReleases(t)
	ingress := map[string]string{nodelabel.Ingress: "apps.test", nodelabel.IngressHTTP: "80"}
	must(t, r.State.SetNode(t.Context(), crdt.Node{Addrs: r.Addrs, Labels: ingress}))
	urls := func() []api.PublicURL { return siteurls.Cache(names.Zone)(r.State.View(), r.Spec().ID) }
	var public packer.Overrides
	must(t, public.Add("public", "80"))
	r.Ship("broken", ship.Request{Overrides: public})
	if len(urls()) != 1 {
		t.Fatalf("a release on trial has the URLs %v, want its site", urls())
	}

	undone := crdt.ReleaseState{Trial: r.Spec().Fallback.From, Undone: "it exits"}
	for _, isReady := range []bool{true, false} {
		must(t, r.State.SetClaims(t.Context(), []crdt.Claim{{Instance: r.First.ID, Generation: 1, Phase: crdt.ClaimRunning, Ready: isReady,
			Pack: r.First.Pack, SpecGeneration: r.First.Generation, Release: undone}}))
		if served := reach.AsServed(r.State.View(), r.Spec()); len(urls()) > 0 || len(reach.PublicPorts(&served)) > 0 {
			t.Errorf("the private release is back (ready: %v), with the URLs %v and the ports %q", isReady, urls(), served.Expose)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
