package main

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

// upWithFences expects the fences of all services, as in "a: egress none; b: ".
func (h *composeHome) upWithFences(want, talk string, services ...string) {
	h.t.Helper()
	writeProjectFile(h.t, "compose.yaml", "name: shop\nnetworks: {inner: {internal: true}}\nservices:\n  "+strings.Join(services, "\n  "))
	code, _, said := h.form("up", "-d", "--timeout", "1m")
	var got []string
	for _, line := range services {
		name, _, _ := strings.Cut(line, ":")
		got = append(got, name+": "+h.service(name).Fence.String())
	}
	if code != api.ExitOK || strings.Join(got, "; ") != want || !strings.Contains(said, talk) {
		h.t.Fatalf("exit %d with %q; want %q, and %q in:\n%s", code, got, want, talk, said)
	}
}

func TestAnInternalNetworkClosesOnlyNewServices(t *testing.T) {
	h := newComposeHome(t)
	const old, db, web = "old: {image: 'app:1', networks: [inner]}", "db: {image: 'app:2', networks: [inner]}", "web: {image: 'app:1', networks: [inner, default]}"
	h.upWithFences("old: ", "", "old: {image: 'app:1'}")
	h.upWithFences("old: ; db: egress none; web: ", "form update shop-old --egress none", old, db, web)
}

func TestAFileChangesItsListButEndsNoLimit(t *testing.T) {
	h := newComposeHome(t)
	web := func(limits string) string { return "web: {image: 'app:1', x-formation: {" + limits + "}}" }
	h.upWithFences("web: egress a.test; isolated", "", web("egress: a.test, isolated: true"))
	h.upWithFences("web: egress a.test,b.test; isolated", "--isolated=false", web("egress: [a.test, b.test]"))
	h.upWithFences("web: egress a.test,b.test; isolated", "--egress=any", web(""))
	h.expect("update shop-web --egress=any --isolated=false", api.ExitOK, "web updating")
	h.upWithFences("web: ", "", web(""))
	h.upWithFences("web: egress a.test", "", web("egress: a.test"))
	h.expect("down", api.ExitOK, "web deleted")
	h.upWithFences("web: egress b.test", "", web("egress: b.test"))
	h.expect("update shop-web --egress=b.test", api.ExitOK, "web updating")
	h.upWithFences("web: egress b.test", "does not follow its file", web("egress: [b.test, c.test]"))
}

func TestAFenceIsRefusedBeforeAnythingChanges(t *testing.T) {
	h := newComposeHome(t)
	h.expect("ship app:1 --egress https://a.test", api.ExitUsage, "", "leave out the scheme")
	h.expect("ship app:1 --lifetime 0", api.ExitUsage, "", "from 1s")
	if all := h.daemon.View().Instances(); len(all) > 0 {
		t.Errorf("%s exists", all[0].Name)
	}
}
