package main

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

func TestStatusNamesTheCommandThatGivesCopies(t *testing.T) {
	h := newHome(t)
	labels := map[string]string{nodelabel.Volumes: nodelabel.VolumesKept}
	id := h.addInstance(appspec.Spec{Name: "db", Replicas: 1, Labels: labels})
	const command = "update db --replicate sync"
	if _, _, talk := h.form("status", "db"); !strings.Contains(talk, "form "+command+"\n") {
		t.Fatalf("form status says %q", talk)
	}
	if _, out, _ := h.form("ls"); strings.Contains(out, "COPIES") {
		t.Errorf("form ls has columns for copies that nobody has:\n%s", out)
	}
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Labels: map[string]string{nodelabel.Copies: nodelabel.CopiesKept}}))
	before := h.spec(id)
	if code, _, talk := h.form(strings.Fields(command)...); code != api.ExitOK {
		t.Fatalf("exit %d: %s", code, talk)
	}
	if got := h.spec(id); got.Replicate != "sync" || got.Disk != before.Disk || got.Recreate != before.Recreate {
		t.Errorf("the spec is %+v", got)
	}
	for args, want := range map[string]string{
		"status db": "db: no copy yet", "status db --json": `"loss": "everything"`, "ls": "0/3", "manage inspect db": "replica 0: no copy yet",
	} {
		if _, out, talk := h.form(strings.Fields(args)...); !strings.Contains(out+talk, want) || strings.Contains(talk, command) {
			t.Errorf("form %s lacks %q:\n%s%s", args, want, out, talk)
		}
	}
}

func TestTheCacheOfABuilderIsNotAtRisk(t *testing.T) {
	var i api.Instance
	i.Spec.Labels = map[string]string{nodelabel.Volumes: nodelabel.VolumesKept, nodelabel.Tasks: nodelabel.TasksRun}
	if cells := copiesCells(i); strings.Join(cells, "") != "" {
		t.Errorf("form ls shows %q", cells)
	}
}

func TestABadReplicateIsInvalidInput(t *testing.T) {
	h := newHome(t)
	for _, command := range []string{"ship", "up", "new", "clone a b", "restore a.backup", "manage update a"} {
		code, _, talk := h.form(append(strings.Fields(command), "--replicate", "sync,copies=9")...)
		if code != api.ExitUsage || !strings.Contains(talk, "from 2 to 5") {
			t.Errorf("form %s: exit %d: %s", command, code, talk)
		}
	}
}

func TestLsShowsTheLeastProtectedReplica(t *testing.T) {
	node := stmt.Key{1}
	safe := api.Protection{Epoch: 1, Holder: node, Successor: node, InStep: 2, Wanted: 2, Automatic: true, Loss: world.LossNothing}
	ofTwo := api.Protection{Epoch: 1, Holder: node, Successor: node, InStep: 1, Wanted: 2, Loss: world.LossNothing}
	orphan := api.Protection{Epoch: 1, Holder: node, HolderAbsent: true, Successor: node, InStep: 1, Wanted: 2, Loss: world.LossSinceTime}
	neverStarted := api.Protection{Slot: 1, Wanted: 1, Loss: world.LossEverything}
	alone := api.Protection{Epoch: 1, Holder: node, Wanted: 2, Loss: world.LossEverything}
	for want, all := range map[string][]api.Protection{
		"3/3|automatic|nothing":    {safe},
		"2/3|manual|nothing":       {safe, ofTwo},
		"1/3|manual|recent writes": {orphan, safe},
		"1/3|none|everything":      {safe, alone, ofTwo},
		"2/2|manual|nothing":       {{Epoch: 1, Holder: node, Successor: node, InStep: 1, Wanted: 1, Loss: world.LossNothing}, neverStarted},
		"||":                       nil,
	} {
		if got := strings.Join(copiesCells(api.Instance{Protection: all}), "|"); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestAnAppWithoutDataRisksNothing(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{
		Name: "web", Replicas: 1, Replicate: appspec.ReplicateSync,
		Labels: map[string]string{nodelabel.Copies: nodelabel.CopiesKept},
	})
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Name: "alpha", Labels: map[string]string{nodelabel.Copies: nodelabel.CopiesKept}}))
	h.daemon.word = api.StatusSuccess
	const epoch = 1 << 16
	claim := func(written codes.Written) {
		must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{
			Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning, Ready: true, Generation: epoch, Written: written,
			Copy: &crdt.Copy{Origin: 7, Epoch: epoch, Holder: stmt.KeyOf(testKey(9)), Generation: epoch, Holds: true, HasCopy: true, Whole: true, Listed: true},
		}}))
	}
	claim(codes.WrittenNothing)
	for _, command := range []string{"status web", "ls", "ls --attention", "inspect web"} {
		if all := h.wantOutput(command); strings.Contains(all, "lose") || strings.Contains(all, "AT RISK") || strings.Contains(all, "one node only") {
			t.Errorf("form %s says: %s", command, all)
		}
	}
	claim(codes.WrittenData)
	h.wantOutput("ls", "1/3 none everything")
	if all := h.wantOutput("status web", "hint: to give it a standby, add a node: form node add"); strings.Count(all, "all its data") != 1 {
		t.Errorf("form status says: %s", all)
	}
	h.addInstance(appspec.Spec{
		Name: "other", Replicas: 1, Replicate: appspec.ReplicateSync,
		Labels: map[string]string{nodelabel.Volumes: nodelabel.VolumesKept},
	})
	claim(codes.WrittenNothing)
	h.wantOutput("ls", "1/3 - nothing")
}
