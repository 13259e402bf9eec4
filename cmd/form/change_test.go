package main

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// Without a pack, update applies its flags and keeps the disks. Only --recreate empties them.
func TestUpdateWithoutAPack(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 2, Env: map[string]string{"A": "1"}})
	for _, tc := range []struct {
		flags    string
		recreate uint64
		done     string
		check    func(appspec.Spec) bool
	}{
		{"--replicas 3", 0, "updating", func(s appspec.Spec) bool { return s.Replicas == 3 && s.Env["A"] == "1" }},
		{"--env B=2 --label zone=a --region eu", 0, "updating", func(s appspec.Spec) bool {
			return s.Replicas == 3 && s.Env["A"] == "1" && s.Env["B"] == "2" && s.Labels["zone"] == "a" && s.Region == "eu"
		}},
		{"--region=", 0, "updating", func(s appspec.Spec) bool { return s.Region == "" && s.Labels["zone"] == "a" }},
		{"--recreate", 1, "recreating", func(s appspec.Spec) bool { return s.Replicas == 3 && s.Env["B"] == "2" }},
	} {
		code, out, talk := h.form(append([]string{"manage", "update", "web"}, strings.Fields(tc.flags)...)...)
		if s := h.plainSpec(id); code != api.ExitOK || out != "web: "+tc.done+"\n" || s.Recreate != tc.recreate || !tc.check(s) {
			t.Errorf("%q: exit %d, %q, %q; %+v", tc.flags, code, out, talk, s)
		}
	}
	before := h.spec(id)
	for _, flags := range []string{"--no-cache", "--file F", "--hold 1m", "--replicas 0", "--wait=soon"} {
		if code, _, talk := h.form(append([]string{"manage", "update", "web"}, strings.Fields(flags)...)...); code != api.ExitUsage {
			t.Errorf("%s: exit %d, %q", flags, code, talk)
		}
	}
	if s := h.spec(id); s.Generation != before.Generation {
		t.Errorf("a refused update changed the spec from %+v to %+v", before, s)
	}
}

// update --wait returns when the change has been rolled out, or has failed.
func TestUpdateWaits(t *testing.T) {
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 2})
	h.daemon.word, h.daemon.reason = api.StatusFailure, "no node"
	if code, out, talk := h.form("manage", "update", "web", "--replicas", "3", "--wait"); code != api.ExitFailed ||
		out != "web: updating\n" || !strings.Contains(talk, "FAILURE { reason: no node }") {
		t.Errorf("exit %d, %q, %q", code, out, talk)
	}
	h.daemon.word, h.daemon.reason = api.StatusPending, ""
	h.wantTimeout("manage update web --replicas 2 --wait", "timed out: web: PENDING")
}

func TestScaleStartAndRestartCanWait(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 2})
	for _, verb := range [][]string{{"scale", "web", "3"}, {"manage", "scale", "web", "2"}, {"manage", "start", "web"}, {"manage", "restart", "web"}} {
		h.daemon.word, h.daemon.reason = api.StatusFailure, "no node"
		if code, out, talk := h.form(append(verb, "--wait=all")...); code != api.ExitFailed || !strings.HasPrefix(out, "web: ") || !strings.Contains(talk, "FAILURE { reason: no node }") {
			t.Errorf("%q on a failing instance: exit %d, %q, %q", verb, code, out, talk)
		}
		h.daemon.word, h.daemon.reason = api.StatusPending, ""
		h.wantTimeout(strings.Join(verb, " ")+" --wait", "timed out: web: PENDING")
		before := h.spec(id)
		if code, _, talk := h.form(append(verb, "--wait=soon")...); code != api.ExitUsage || h.spec(id).Generation != before.Generation {
			t.Errorf("%q --wait=soon: exit %d, %q", verb, code, talk)
		}
	}
	if code, _, talk := h.form("manage", "stop", "web"); code != api.ExitOK {
		t.Fatalf("stop: exit %d, %q", code, talk)
	}
	if code, _, talk := h.form("env", "set", "web", "A=1", "--wait", "--timeout", "1m"); code != api.ExitOK || !strings.Contains(talk, "nothing to wait for") {
		t.Errorf("env set --wait on a stopped instance: exit %d, %q", code, talk)
	}
	if code, out, talk := h.form("scale", "web", "3", "--wait"); code != api.ExitOK || out != "web: scaling to 3\n" || !strings.Contains(talk, "form start web") {
		t.Errorf("scale --wait on a stopped instance: exit %d, %q, %q", code, out, talk)
	}
}

func TestUpdateSuggestsEnvForBareVariables(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 2})
	before := h.spec(id)
	for _, c := range []struct{ args, hint string }{
		{"FOO=bar", "form manage update web --env FOO=bar"},
		{"FOO=bar B=,two|words", "form manage update web --env FOO=bar --env B=',two words'"},
		{"FOO-", "form manage update web --env FOO-"},
		{"replicas=3", "form manage update web --replicas=3"},
	} {
		args := []string{"manage", "update", "web"}
		for w := range strings.FieldsSeq(c.args) {
			args = append(args, strings.ReplaceAll(w, "|", " "))
		}
		if code, _, talk := h.form(args...); code != api.ExitUsage || !strings.Contains(talk, "hint: "+c.hint+"\n") {
			t.Errorf("%s: exit %d, %q", c.args, code, talk)
		}
	}
	if h.spec(id).Generation != before.Generation {
		t.Error("a refused update changed the spec")
	}
	if code, _, talk := h.form("manage", "update", "web", "--env", "FOO=bar"); code != api.ExitOK || h.plainSpec(id).Env["FOO"] != "bar" {
		t.Errorf("the command that the hint suggests did not set FOO: exit %d, %q", code, talk)
	}
}

func TestWholeInstanceCommandsRefuseReplicaAndUser(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 2})
	before := h.spec(id)
	for _, verb := range []string{
		"manage stop", "manage start", "manage restart", "manage update --recreate", "manage inspect", "manage explain", "manage history",
		"manage get status", "manage events", "status", "rm",
	} {
		for _, arg := range []string{"web/0", "bigdog@web"} {
			args := append(strings.Fields(verb), arg)
			if code, out, talk := h.form(args...); code != api.ExitUsage || out != "" || !strings.Contains(talk, "whole instance") {
				t.Errorf("%s: exit %d, %q, %q", args, code, out, talk)
			}
		}
	}
	if code, _, talk := h.form("scale", "web/0", "1"); code != api.ExitUsage {
		t.Errorf("scale: exit %d, %q", code, talk)
	}
	if s := h.spec(id); s.Generation != before.Generation {
		t.Errorf("changed to %+v", s)
	}
	if code, out, talk := h.form("manage", "stop", "web"); code != api.ExitOK || out != "web: stopping\n" || h.spec(id).Phase != appspec.PhaseStopped {
		t.Errorf("stop: exit %d, %q, %q", code, out, talk)
	}
}

// An instance that is named twice is deleted once, and the output is one list.
func TestDelete(t *testing.T) {
	h := newHome(t)
	ids := []string{h.addInstance(appspec.Spec{Name: "a", Replicas: 1}), h.addInstance(appspec.Spec{Name: "b", Replicas: 1})}
	code, out, talk := h.form("rm", "a", "b", "a", ids[1], "--json")
	var got []change
	if err := json.Unmarshal([]byte(out), &got); code != api.ExitOK || err != nil || !slices.Equal(got, []change{{ids[0], "a", "deleted", false}, {ids[1], "b", "deleted", false}}) {
		t.Errorf("exit %d, %q, %q: %v", code, out, talk, err)
	}
	if left := h.daemon.View().InstancesOf(stmt.KeyOf(h.owner)); len(left) != 0 {
		t.Errorf("left: %+v", left)
	}
}

// The shape of the JSON output depends on the request, not on the number of results.
func TestJSONShapes(t *testing.T) {
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 2})
	must(t, h.daemon.SetNode(context.Background(), crdt.Node{}))
	self := stmt.KeyOf(testKey(9)).String()
	for _, tc := range []struct{ args, begins, holds string }{
		{"manage get status " + somePack, "[", `"name": "web"`},
		{"manage get status web", "{", `"name": "web"`},
		{"node status", "{", `"node": {`},
		{"node status " + self, "{", `"node": {`},
	} {
		code, out, talk := h.form(append(strings.Fields(tc.args), "--json")...)
		if code != api.ExitOK || !strings.HasPrefix(out, tc.begins) || !strings.Contains(out, tc.holds) {
			t.Errorf("%s: exit %d, %q, %q", tc.args, code, out, talk)
		}
	}
	if code, out, _ := h.form("manage", "get", "status", somePack); code != api.ExitOK || out != "PENDING\n" {
		t.Errorf("status by the CID of a pack with one instance: exit %d, %q", code, out)
	}
}

func TestIgnoredChangeIsNotReportedAsDone(t *testing.T) {
	h := newHome(t)
	h.addInstance(appspec.Spec{Name: "web", Replicas: 2})
	h.daemon.onSubmit = func(...[]byte) ([]stmt.ID, error) {
		return nil, api.Problemf(api.ExitFailed, "set aside").WithHint("look in a minute")
	}
	for _, verb := range []string{"manage restart web", "scale web 3", "rm web", "manage update web --replicas 4"} {
		code, out, talk := h.form(strings.Fields(verb)...)
		if code != api.ExitFailed || out != "" || !strings.HasSuffix(talk, "error: set aside\nhint: look in a minute\n") {
			t.Errorf("%s: exit %d, %q, %q", verb, code, out, talk)
		}
	}
}

func TestChangeThatWasAwaitedIsReportedInThePastTense(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.daemon.word = api.StatusSuccess
	must(t, h.daemon.SetClaims(t.Context(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning, Ready: true, Pack: h.spec(id).Pack}}))
	for command, want := range map[string]string{
		"manage restart web":        "web: restarted\n",
		"scale web 1":               "web: scaled to 1\n",
		"manage restart web --json": `"restarting"`,
	} {
		if code, out, talk := h.form(strings.Fields(command + " --wait --timeout 20s")...); code != api.ExitOK || !strings.Contains(out, want) {
			t.Errorf("form %s: exit %d, %q, %q; want %q", command, code, out, talk, want)
		}
	}
}
