package main

import (
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestAScriptForgetsTheOnlyNodeWithDataOnlyWithYes(t *testing.T) {
	h := newHome(t)
	node := stmt.KeyOf(testKey(9))
	id := h.addInstance(appspec.Spec{Name: "db", Replicas: 1, Labels: map[string]string{nodelabel.Volumes: nodelabel.VolumesKept}})
	must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning, Generation: 1}}))
	forget := "node forget --force " + node.String()
	h.wantMessage(forget, api.ExitFailed, "db/0 would start empty", "nothing was changed", "add --yes")
	h.wantMessage(forget+" --yes", api.ExitOK, "is permanently removed")
}
