package client

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/owner/owndomain"
	"github.com/formthefog/formation/internal/protocol/domain"
	"github.com/formthefog/formation/internal/protocol/sitepass"
	"github.com/formthefog/formation/internal/text/progress"
)

func TestOnlyAnAcceptedEditOfDomainsWarns(t *testing.T) {
	t.Parallel()
	c := newNode(t).dial()
	spec := crdt.Spec{
		Name: "web", Expose: []string{"80/tcp public", "7001/tcp public"}, Labels: map[string]string{sitepass.Label: "on"},
		Domains: []string{"a.test redirect=b.test"},
	}
	for _, edit := range []struct {
		rule, warning string
		isRefused     bool
	}{
		{"b.test redirect=a.test", "", true},
		{"b.test port=80", "", false},
		{"b.test port=9000", "", false},
		{"b.test port=7001", "public port 7001 of web", false},
	} {
		ctx, h := listen(t)
		_, err := c.PlanDomains(ctx, owndomain.Edit{Set: domain.Rules([]string{edit.rule})}, spec, nil)
		said := strings.Join(h.texts(progress.TypeWarning), "\n")
		if (err != nil) != edit.isRefused || (said == "") != (edit.warning == "") || !strings.Contains(said, edit.warning) {
			t.Errorf("%s: got %v, and the warnings %q", edit.rule, err, said)
		}
	}
}

func TestTheFallbackKeepsTheDomainsOfItsFile(t *testing.T) {
	r := newReleases(t)
	ship := func(files string, rules ...string) {
		r.ship(files, ShipRequest{Domains: owndomain.Edit{HasFile: true, File: domain.Rules(rules)}})
	}
	expect := func(want string) {
		t.Helper()
		if got := strings.Join(r.instance().Spec.Domains, ", "); got != want {
			t.Fatalf("got %q, want %q; the spec has %q", got, want, r.spec().Domains)
		}
	}
	ship("one", "a.test port=80", "b.test port=80")
	for _, files := range []string{"broken", "still broken"} {
		ship(files, "b.test port=81")
		r.claim(r.first, crdt.ReleaseState{Trial: r.spec().Fallback.From, Undone: "it exits"})
		expect("a.test port=80 file, b.test port=80 file")
	}
	must(t, r.c.signNext(t.Context(), r.instance(), edit{givesUp: true}))
	expect("b.test port=80 file, a.test port=80 file")
	ship("two", "b.test port=81")
	ready := r.spec()
	r.claim(ready, crdt.ReleaseState{})
	expect("b.test port=81 file")
	if ship("two", "b.test port=81"); r.spec().Generation != ready.Generation {
		t.Error("a ship without changes has signed one")
	}
	if ship("three", "b.test port=81"); len(r.spec().Domains) != 1 {
		t.Errorf("former domains outlast their release: %q", r.spec().Domains)
	}
}
