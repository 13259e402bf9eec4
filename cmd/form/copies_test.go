package main

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
)

func TestStatusNamesTheCommandThatGivesCopies(t *testing.T) {
	h := newHome(t)
	labels := map[string]string{plan.VolumesLabel: plan.VolumesKept}
	id := h.addInstance(crdt.Spec{Name: "db", Replicas: 1, Labels: labels})
	const command = "update db --replicate sync"
	if _, _, talk := h.form("status", "db"); !strings.Contains(talk, "form "+command+"\n") {
		t.Fatalf("form status says %q", talk)
	}
	if _, out, _ := h.form("ls"); strings.Contains(out, "COPIES") {
		t.Errorf("form ls has columns for copies that nobody has:\n%s", out)
	}
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Labels: map[string]string{plan.CopiesLabel: plan.CopiesKept}}))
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
	i.Spec.Labels = map[string]string{plan.VolumesLabel: plan.VolumesKept, plan.TasksLabel: plan.TasksRun}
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
	safe := api.Protection{Holder: node, Successor: node, InStep: 2, Wanted: 2, Automatic: true, Loss: plan.LossNothing}
	ofTwo := api.Protection{Holder: node, Successor: node, InStep: 1, Wanted: 2, Loss: plan.LossNothing}
	orphan := api.Protection{Holder: node, HolderAbsent: true, Successor: node, InStep: 1, Wanted: 2, Loss: plan.LossSinceTime}
	neverStarted := api.Protection{Slot: 1, Wanted: 1, Loss: plan.LossEverything}
	alone := api.Protection{Holder: node, Wanted: 2, Loss: plan.LossEverything}
	for want, all := range map[string][]api.Protection{
		"3/3|automatic|nothing":    {safe},
		"2/3|manual|nothing":       {safe, ofTwo},
		"1/3|manual|recent writes": {orphan, safe},
		"1/3|none|everything":      {safe, alone, ofTwo},
		"2/2|manual|nothing":       {{Holder: node, Successor: node, InStep: 1, Wanted: 1, Loss: plan.LossNothing}, neverStarted},
		"||":                       nil,
	} {
		if got := strings.Join(copiesCells(api.Instance{Protection: all}), "|"); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
