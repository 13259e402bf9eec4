package main

import (
	"context"
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/authors"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

func TestManageExplain(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	a, b, c := stmt.Key{1}, stmt.Key{2}, stmt.Key{3}
	due := int64(240)
	x := api.Explain{
		Eligible: []api.ExplainNode{{Node: a, Live: "alive", Weight: 64}, {Node: b, Live: "alive", Domain: "attic", Weight: 128}},
		Excluded: []api.ExplainNode{{Node: c, Live: "dead", Weight: 64, Reason: "does not answer"}},
		Slots: []api.ExplainSlot{{
			Slot: 0, Holder: &a, Rank: []stmt.Key{b, a}, Due: &due, Claims: []api.Replica{},
			Why: []string{"A has claimed it, generation 2", "the ranking prefers B: it moves there in 4m0s"},
		}},
		Budget: api.ExplainBudget{Takeovers: 3, MaxTakeovers: 12, RepairBytes: 512 << 20, MaxRepairBytes: 2 << 30, Moves: 1, MaxMoves: 4, Window: 300},
	}
	h.daemon.explained, h.daemon.word, h.daemon.reason = x, api.StatusPending, "0 of 1 replicas ready"
	code, out, talk := h.form("manage", "explain", "web")
	want := `web (ID): PENDING 0 of 1 replicas ready

replica 0
  not claimed by any node
  A has claimed it, generation 2
  the ranking prefers B: it moves there in 4m0s
  rank 0  B  weight 128, domain attic
  rank 1  A  weight 64

nodes that may run it
  A  alive  weight 64
  B  alive  weight 128, domain attic

nodes that may not
  C  dead  weight 64  does not answer

this node, last minute: 3 of 12 takeovers, 512 MiB of 2 GiB takeover downloads
this node, last 5m0s: 1 of 4 moves
`
	got := strings.NewReplacer(id, "ID", a.Short(), "A", b.Short(), "B", c.Short(), "C").Replace(out)
	if code != api.ExitOK || got != want {
		t.Errorf("%d %s\n%s\nwant\n%s", code, talk, got, want)
	}
	code, out, talk = h.form("manage", "explain", "web", "--json")
	var back api.Explain
	if err := json.Unmarshal([]byte(out), &back); code != api.ExitOK || err != nil {
		t.Fatalf("%d %v %s", code, err, talk)
	}
	x.ID, x.Name, x.Status, x.Reason, x.Code = id, "web", api.StatusPending, "0 of 1 replicas ready", codes.Other
	if !reflect.DeepEqual(back, x) {
		t.Errorf("--json:\n%+v\nwant\n%+v", back, x)
	}
}

func TestURLsWarnsOfADeadIngress(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1, Expose: []string{"80/tcp public"}})
	h.daemon.dead = stmt.KeyOf(testKey(3))
	h.daemon.public = map[string][]api.PublicURL{id: {{URL: "https://web.example.org", Nodes: []stmt.Key{h.daemon.dead}}}}
	code, out, talk := h.form("urls", "web")
	if code != api.ExitOK || out != "https://web.example.org\n" || !strings.Contains(talk, "no ingress of https://web.example.org answers") {
		t.Errorf("exit %d, %q, %q", code, out, talk)
	}
}

// get, inspect and --json show an instance's URLs. If it has none, get explains why.
func TestPublicURLs(t *testing.T) {
	h := newHome(t)
	public := h.addInstance(appspec.Spec{Name: "web", Replicas: 1, Expose: []string{"80/tcp public", "53/udp public"}})
	h.addInstance(appspec.Spec{Name: "lone", Replicas: 1, Expose: []string{"80/tcp public"}})
	h.addInstance(appspec.Spec{Name: "shut", Replicas: 1, Expose: []string{"80/tcp"}})
	one, two := stmt.KeyOf(testKey(3)), stmt.KeyOf(testKey(4))
	urls := []api.PublicURL{
		{URL: "https://web.me.example.org", Nodes: []stmt.Key{one, two}, Addresses: []string{"192.0.2.1"}},
		{URL: "udp://web.me.example.org:53", Nodes: []stmt.Key{one}, Addresses: []string{"192.0.2.1"}},
	}
	h.daemon.public = map[string][]api.PublicURL{public: urls}
	for _, tt := range []struct{ args, out, talk string }{
		{"manage get urls web", "https://web.me.example.org\nudp://web.me.example.org:53\n", ""},
		{"manage get urls lone", "", "lone has no URL: no known ingress node serves it"},
		{"manage get urls shut", "", "shut has no public port; EXPOSE a port as public"},
		{"manage get urls shut --json", "[]\n", "shut has no public port"},
	} {
		if code, out, talk := h.form(strings.Fields(tt.args)...); code != api.ExitOK || out != tt.out || !strings.Contains(talk, tt.talk) {
			t.Errorf("form %s: exit %d, %q, %q", tt.args, code, out, talk)
		}
	}
	_, out, _ := h.form("manage", "inspect", "web")
	for _, line := range []string{"public:      https://web.me.example.org by " + one.Short() + " " + two.Short() + "\n", "public:      udp://web.me.example.org:53 by " + one.Short() + "\n"} {
		if !strings.Contains(out, line) {
			t.Errorf("%q is missing in\n%s", line, out)
		}
	}
	var got []api.PublicURL
	_, out, _ = h.form("manage", "get", "urls", "web", "--json")
	if err := json.Unmarshal([]byte(out), &got); err != nil || !reflect.DeepEqual(got, urls) {
		t.Errorf("%s: %v", out, err)
	}
	var whole api.Instance
	_, out, _ = h.form("manage", "inspect", "shut", "--json")
	if err := json.Unmarshal([]byte(out), &whole); err != nil || whole.Public == nil {
		t.Errorf("%s: %v", out, err)
	}
}

// inspect reports a change that a concurrent change from another device overrode.
func TestInspectShowsOmittedChanges(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	pen := func() *crdt.Author {
		a, err := authors.New(h.owner, testNet, h.daemon.OwnerStatements(stmt.KeyOf(h.owner)))
		must(t, err)
		return a
	}
	laptop, desk := pen(), pen()
	for _, w := range []struct {
		by     *crdt.Author
		change func(*appspec.Spec)
	}{
		{laptop, func(s *appspec.Spec) { s.Region = "eu" }},
		{desk, func(s *appspec.Spec) { s.Delegates = []stmt.Key{stmt.KeyOf(testKey(7))} }}, // starts an epoch
	} {
		raws, err := w.by.Set(id, w.change)
		must(t, err)
		h.submit(raws...)
	}
	for _, tt := range []struct{ flag, says string }{{"", "left out: a change to region by "}, {"--json", `"omitted": [`}} {
		if code, out, talk := h.form(append([]string{"manage", "inspect", "web"}, strings.Fields(tt.flag)...)...); code != api.ExitOK || !strings.Contains(out, tt.says) {
			t.Errorf("%q: exit %d, %q, %q", tt.flag, code, out, talk)
		}
	}
}

// A VM's log is on its host. If the host is dead, form must not wait for it.
func TestLogsOfADeadHost(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	must(t, h.daemon.SetClaims(context.Background(), []crdt.Claim{{Instance: id, Owner: stmt.KeyOf(h.owner), Phase: crdt.ClaimRunning, Generation: 1}}))
	h.daemon.dead = h.daemon.View().Claims(id)[0].Node
	code, _, talk := h.form("logs", "web")
	if code != api.ExitUnreachable || !strings.Contains(talk, "does not answer") || !strings.Contains(talk, "start that node again") {
		t.Errorf("%d %s", code, talk)
	}
}

// wantTimeout checks that a command times out with a text, and returns its output. On a busy machine, a short time
// can end before the command knows what to say, so each further try gets more.
func (h *home) wantTimeout(command, text string) (out, talk string) {
	h.t.Helper()
	for limit := 500 * time.Millisecond; ; limit *= 4 {
		code, out, talk := h.form(append(strings.Fields(command), "--timeout", limit.String())...)
		if code == api.ExitTimeout && strings.Contains(talk, text) {
			return out, talk
		} else if code != api.ExitTimeout || limit > 30*time.Second {
			h.t.Fatalf("form %s: exit %d, want a timeout with %q:\n%s", command, code, text, talk)
		}
	}
}

// wantMessage runs form, and checks its exit code and that stderr contains each text. It returns
// stderr.
func (h *home) wantMessage(command string, code int, texts ...string) string {
	h.t.Helper()
	got, _, talk := h.form(strings.Fields(command)...)
	if got != code {
		h.t.Errorf("form %s: exit %d, want %d:\n%s", command, got, code, talk)
	}
	for _, text := range texts {
		if !strings.Contains(talk, text) {
			h.t.Errorf("form %s: want %q in:\n%s", command, text, talk)
		}
	}
	return talk
}

func TestCommandsNameADeadHost(t *testing.T) {
	h := newHome(t)
	id := h.addInstance(appspec.Spec{Name: "web", Replicas: 1})
	h.addClaim(testKey(2), id, 0, crdt.ClaimRunning)
	h.daemon.dead = stmt.KeyOf(testKey(2))
	for _, command := range []string{"manage exec --timeout 5s web/0 -- true", "checkpoint create --timeout 5s web"} {
		if code, _, talk := h.form(strings.Fields(command)...); code == api.ExitOK || !strings.Contains(talk, "which does not answer\nhint: start that node again") {
			t.Errorf("%s: exit %d: %s", command, code, talk)
		}
	}
	a, c, _ := h.app()
	for live, want := range map[string]string{"dead": "does not answer", "suspect": "does not answer", "alive": "timed out"} {
		i := api.Instance{Name: "web", Replicas: []api.Replica{{Phase: "running", Live: live}}}
		text, _, code := a.explainError(c.TryReplicas(t.Context(), i, client.Ref{}, func(api.Replica) error { return context.DeadlineExceeded }))
		if code != api.ExitTimeout || !strings.Contains(text, want) {
			t.Errorf("%s: exit %d: %s", live, code, text)
		}
	}
}

func TestForgetConfirmsInWords(t *testing.T) {
	h := newHome(t)
	node := stmt.KeyOf(testKey(2)).String()
	if code, out, talk := h.form("node", "forget", node); code != api.ExitOK || out != node+"\n" || !strings.Contains(talk, "is permanently removed from the network") {
		t.Errorf("exit %d, %q, %q", code, out, talk)
	}
}
