package main

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview/overviewtest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
)

func TestAttentionAndWhatIf(t *testing.T) {
	h, swarm := newHome(t), overviewtest.New(t, 3, 4)
	t.Setenv("FORM_API", "unix://"+swarm.Socket)
	t.Setenv("FORM_KEY_FILE", "")
	if code, out, talk := h.form("ls", "--attention"); code != 0 || out != "" || !strings.Contains(talk, "nothing needs attention") {
		t.Errorf("a healthy swarm gives exit %d, %q and %q", code, out, talk)
	}
	if out := h.wantOutput("ls --attention --json"); out != "[]" {
		t.Errorf("a healthy swarm gives %q", out)
	}

	host := overviewtest.NodeName(swarm.NodeOf(2))
	if out := h.wantOutput("node status " + host + " --what-if"); !strings.Contains(out, "if "+host+" died") || !strings.Contains(out, "app-0002 would restart on node-") {
		t.Errorf("the forecast is:\n%s", out)
	}
	h.wantOutput("node status "+host+" --what-if --all", "app-0002 would restart on node-")
	h.wantMessage("node status --all", api.ExitUsage, "only to --what-if")
	var outcome overview.Outcome
	must(t, json.Unmarshal([]byte(h.wantOutput("node status --what-if --json")), &outcome))
	if outcome.Node != swarm.Nodes[0] || len(outcome.Sites) != 4 || outcome.Sites[0].Severity != overview.Critical {
		t.Errorf("the connected node is the only ingress, but the forecast is %+v", outcome)
	}
	if code, _, _ := h.form("node", "status", "nobody", "--what-if"); code != api.ExitNotFound {
		t.Errorf("an unknown node gives exit %d", code)
	}

	swarm.CrashApp(1, "it exited\x1b[2J with code 1")
	dead, down := 1+swarm.NodeOf(1)%2, 0
	swarm.KillNode(dead)
	for app := range swarm.Apps {
		if swarm.NodeOf(app) == dead {
			down++
			h.wantOutput("ls --attention", "critical "+overviewtest.AppName(app)+" is down")
		}
	}
	if out := h.wantOutput("ls --attention", "critical app-0001 crashes at every start"); !strings.HasPrefix(out, "critical") || strings.Contains(out, "\x1b") {
		t.Errorf("the list is:\n%s", out)
	}
	h.wantOutput("--config "+h.dir+" ls --attention", "form --config "+h.dir+" explain app-0001", "for its owner: to see its output: form logs app-0001")
	var list []overview.Concern
	must(t, json.Unmarshal([]byte(h.wantOutput("ls --attention --json")), &list))
	if len(list) != 2+down {
		t.Fatalf("the list is %+v", list)
	}
	for _, concern := range list {
		command, want := concern.Remedies[len(concern.Remedies)-1].Command, api.ExitOK
		if strings.Contains(command, "node forget") {
			want = api.ExitNotAllowed // no node of this swarm has the root key
		}
		h.wantMessage(strings.TrimPrefix(command, "form "), want)
	}
}

func TestAttentionAndWhatIfWithOlderNodes(t *testing.T) {
	h, swarm := newHome(t), overviewtest.New(t, 3, 4)
	t.Setenv("FORM_API", "unix://"+swarm.Socket)
	t.Setenv("FORM_KEY_FILE", "")
	host := 1 + swarm.NodeOf(0)%2
	swarm.MakeOlder(host)
	h.wantOutput("ls --attention", overviewtest.NodeName(host)+" runs an older formd", "form node upgrade")
	if out := h.wantOutput("node status --what-if " + overviewtest.NodeName(host)); !strings.HasPrefix(out, "if "+overviewtest.NodeName(host)+" died") {
		t.Errorf("the forecast for an older node is:\n%s", out)
	}
}
