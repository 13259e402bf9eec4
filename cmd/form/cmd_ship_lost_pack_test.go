package main

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

func TestAShipDropsNoFlagsOfAPackThatCannotBeFound(t *testing.T) {
	testtier.NeedSlow(t) // each search for the pack takes ten seconds
	u := newShipper(t, imagetest.NewRegistry())
	u.push("acme/web:1", "1")
	id := u.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	u.wantMessage("ship acme/web:1", api.ExitFailed, "has the flags of earlier ships", "nothing was changed", "--reset")
	if got := u.spec(id).Pack; got != somePack {
		t.Fatalf("the refused ship has signed the pack %s", got)
	}
	u.wantMessage("ship acme/web:1 --reset", api.ExitOK, "updating web")
}

func TestUpAndDownGuessNothingAboutAPackThatCannotBeFound(t *testing.T) {
	testtier.NeedSlow(t) // each search for the pack takes ten seconds
	h := newComposeHome(t)
	h.setServices("x: {image: app:1, ports: ['80']}")
	h.expect("up -d --public x", api.ExitOK, "x created")

	h.change(h.service("x").ID, func(s *appspec.Spec) { s.Pack = somePack })
	h.expect("up -d", api.ExitUnreachable, "", "tells which ports are public", "nothing was changed", "--public x")
	h.expect("up -d --public x", api.ExitOK, "x updated")

	h.addInstance(appspec.Spec{Name: "shop-other", Replicas: 1, Replicate: "sync"})
	h.setServices("x: {image: app:1, ports: ['80']}", "other: {image: app:1}")
	h.expect("down", api.ExitUnreachable, "", "tells whether it belongs to the project", "nothing was changed")
}
