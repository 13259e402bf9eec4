package main

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// homeWithTwoPacks has two packs named web, and a daemon that can publish.
func homeWithTwoPacks(t *testing.T) (h *home, older, newer string) {
	h = newHome(t)
	t.Chdir(h.dir)
	h.daemon.listen(t)
	shelf := h.shelf()
	defer shelf.close()
	return h, shelf.pack("one", "a", nil), shelf.pack("two", "b", nil)
}

func TestANameOfSeveralPacksMeansTheReleaseOfItsInstance(t *testing.T) {
	h, older, newer := homeWithTwoPacks(t)
	h.wantMessage("pack export web -o web.car", api.ExitUsage, "matches 2 packs", "hint: use the CID")
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.wantMessage("pack export web -o web.car", api.ExitUsage, "matches 2 packs", "form pack pull "+somePack)
	for _, pack := range []string{newer, older} {
		h.change(id, func(s *appspec.Spec) { s.Pack = pack })
		if out := h.wantOutput("pack export web -o web.car", "taking "+pack); !strings.HasPrefix(out, pack) {
			t.Errorf("want %s: %s", pack, out)
		}
	}
	for _, command := range []string{"pack inspect web", "pack diff web " + newer, "pack publish web --yes"} {
		h.wantOutput(command, "taking "+older)
	}
	h.wantMessage("pack rm web", api.ExitUsage, "matches 2 packs")
	t.Setenv("FORM_API", "unix:///nowhere")
	h.wantMessage("pack sbom web", api.ExitUsage, "matches 2 packs", "hint: use the CID")
}

func TestTheNameOfAnEarlierReleaseIsNotPublished(t *testing.T) {
	h, older, newer := homeWithTwoPacks(t)
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs, Holds: []string{older, newer}}))
	h.daemon.word = api.StatusSuccess
	for _, pack := range []string{older, newer} {
		h.wantMessage("ship "+pack, api.ExitOK, "")
	}
	h.wantOutput("pack rm "+newer, "") // as if another machine had shipped it
	h.wantMessage("pack publish web --yes", api.ExitUsage, "earlier release", "form pack publish "+newer, "form pack publish "+older)
	h.wantOutput("pack publish --yes "+older, older)
}

// The daemon reports none of the packs, so only the store knows their names.
func TestUndoTakesTheOnlyPublishedPackOfAName(t *testing.T) {
	h, older, newer := homeWithTwoPacks(t)
	h.wantMessage("pack publish web --undo", api.ExitNotFound, `published no pack named "web"`)
	h.wantOutput("pack publish --yes "+older, older)
	h.wantOutput("pack publish --yes "+newer, newer)
	h.wantMessage("pack publish web --undo", api.ExitUsage, "published 2 packs named web", older, newer)
	h.wantOutput("pack publish --undo "+newer[:20], newer)
	h.wantOutput("pack publish", "web "+older)
	h.wantOutput("pack publish web --undo", "named web is "+older, "no longer published")
	if out := h.wantOutput("pack publish", "NAME"); strings.Contains(out, older) {
		t.Errorf("still published: %s", out)
	}
}

func TestARefusedPublicationNamesANodeThatAccepts(t *testing.T) {
	h, pack, _ := homeWithTwoPacks(t)
	h.daemon.refuses = api.Problemf(api.ExitNotAllowed, "this node does not accept packs").WithHint("ship to another peer")
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Name: "founder", Addrs: h.daemon.addrs, Labels: onlyOperators}))
	h.wantMessage("pack publish --yes "+pack, api.ExitNotAllowed, "founder", "nothing was published", "no other node")
	address := "/ip4/192.0.2.1/tcp/1/p2p/" + stmt.KeyOf(testKey(8)).String() // never dialled
	h.addNode(testKey(8), "annex", []string{address})
	if talk := h.wantMessage("pack publish --yes "+pack, api.ExitNotAllowed, "annex", "--peer "+address); strings.Contains(talk, "ship") {
		t.Error(talk)
	}
}
