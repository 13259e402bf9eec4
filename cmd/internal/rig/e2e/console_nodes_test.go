//go:build e2e

package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/shlex"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/internal/testing/browsertest"
)

// hostileLine is for the texts in which nodes allow no control characters.
const hostileLine = "<img src=x onerror=alert(1)> it's $(id)"

// nodesRig has three nodes. Berlin has the root key, and its socket is the founder's. The guest is an
// ordinary member, who connects as a peer.
type nodesRig struct {
	f                   *fleet
	berlin, paris, oslo *member
	me, guest           user
	guestKey            string
	link                func() string // a new one for the founder's console
}

func TestE2EConsoleNodes(t *testing.T) {
	t.Parallel()
	f := emptyFleet(t)
	f.start("--vm-driver", "fake", "--accept", "members", "--name", "berlin", "--region", "eu-central", "--contact", "ops@example.org")
	f.ticket = strings.TrimSpace(f.as(f.nodes[0]).must("net", "invite", "--role", "node,owner"))
	join := []string{"--join", f.ticket, "--vm-driver", "fake", "--accept", "operator"} // so all apps run on berlin
	r := nodesRig{f: f, berlin: f.nodes[0], me: f.as(f.nodes[0])}
	r.paris = f.start(append(join, "--name", "paris", "--region", hostileText, "--label", "rack="+hostileText, "--contact", hostileLine)...)
	r.oslo = f.start(append(join, "--name", "oslo", "--region", "eu-north")...)
	r.me.setUp()
	console, b := r.me.startConsole(t, t.TempDir()), consoleTab{browsertest.Start(t), t}
	r.link = console.newLink
	b.load(console.link)

	for _, step := range []struct {
		name string
		run  func(*nodesRig, *testing.T, consoleTab)
	}{
		{"invite", (*nodesRig).invite}, {"list", (*nodesRig).listNodes}, {"refuse", (*nodesRig).refuse}, {"drain", (*nodesRig).drain},
		{"vouch", (*nodesRig).vouch}, {"limited keys", (*nodesRig).limitedKeys}, {"member", (*nodesRig).asMember},
		{"operator without a kit", (*nodesRig).asOperator}, {"quota and removal", (*nodesRig).limitAndRemove},
		{"founder on a laptop", (*nodesRig).asLaptopFounder}, {"forget", (*nodesRig).forget}, {"connection changes", (*nodesRig).loseSocket},
	} {
		if !t.Run(step.name, func(t *testing.T) { step.run(&r, t, b.in(t)) }) {
			return
		}
	}
}

// jsonOf runs form with --json.
func jsonOf[T any](t *testing.T, u user, args ...string) (v T) {
	t.Helper()
	must(t, json.Unmarshal([]byte(u.must(append(args, "--json")...)), &v))
	return v
}

func endOfKey(key string) string { return key[len(key)-8:] }

// withOwnKit returns the user with another kit, and that kit's key.
func (u user) withOwnKit(t *testing.T, initArgs ...string) (user, string) {
	t.Helper()
	u.extra = append(slices.Clone(u.extra), "XDG_CONFIG_HOME="+t.TempDir())
	u.must(slices.Concat([]string{"kit", "init", "--yes", "--no-password"}, initArgs)...)
	return u, jsonOf[struct {
		PeerID string `json:"peer_id"`
	}](t, u, "key", "show").PeerID
}

// confirmDialog presses the dialog's button, and waits until its task is done.
func (b consoleTab) confirmDialog(label string) {
	b.t.Helper()
	b.Press(label)
	b.Await("the dialog to close", `!document.querySelector("dialog[open]")`)
}

// commandInDialog returns the words of the dialog's command that starts with prefix.
func (b consoleTab) commandInDialog(prefix string) []string {
	b.t.Helper()
	find := `[...document.querySelectorAll("dialog .command code")].map((c) => c.textContent).find((c) => c.startsWith(` + browsertest.Quote(prefix) + `))`
	b.Await("the command "+prefix, "!!"+find)
	var line string
	b.Eval(find, &line)
	words, err := shlex.Split(line)
	must(b.t, err)
	return words
}

// failureOfAction calls an action as a stale page would.
func (b consoleTab) failureOfAction(name, input string) (text string) {
	b.t.Helper()
	b.Eval(`import("/bundle/start.min.js").then((m) => m.openSocket("`+name+`", `+input+`, {}).ended).then(() => "", (e) => e.message)`, &text)
	return text
}

func (r *nodesRig) isDraining(t *testing.T, m *member) bool {
	return jsonOf[api.Self](t, r.f.as(m), "node", "status").Node.Draining
}

func (r *nodesRig) listNodes(t *testing.T, b consoleTab) {
	app := t.TempDir()
	must(t, os.WriteFile(filepath.Join(app, "Formfile"), []byte("NAME web\nMEM 256M\nDISK 1G\nREPLICAS 1\nENTRYPOINT [\"sleep\", \"inf\"]\n"), 0o644))
	pack := rig.LastLine(r.me.must("pack", "build", app))
	r.me.must("ship", pack, "--on", "berlin", "--wait")
	r.guest.must("ship", pack, "--name", "shop", "--on", "berlin", "--wait")

	b.visit("nodes")
	b.See("Nodes alive 3 of 3", "for 2 replicas", "eu-central", hostileTextShown, "form node add")
	b.review("nodes")
	b.Press("paris")
	b.See("rack="+hostileTextShown, hostileLine, "Nothing runs on this node", "checks passed", "ssh -t -L 8700:127.0.0.1:8700")
	b.SeeNo("Drain…")
	b.review("node-other")
	b.visit("nodes/" + r.berlin.peer)
	b.See("web/0", "shop/0", endOfKey(r.guestKey)+" reserves 1 CPU, 256 MiB of memory", "of 256 MiB", "ops@example.org", "checks passed", "berlin has the network's root key")
	b.review("node")
}

func (r *nodesRig) refuse(t *testing.T, b consoleTab) {
	refusals := func() []api.Refusal { return jsonOf[[]api.Refusal](t, r.me, "node", "refuse") }
	undo := func() {
		b.Press("Undo")
		b.See("This node refuses no owner and no app")
		if left := refusals(); len(left) > 0 {
			t.Errorf("still refused: %+v", left)
		}
	}
	b.PressBeside("Refuse…", "shop/0")
	b.Fill("Reason", hostileText)
	b.Press("Refuse")
	b.See("without control characters")
	b.Fill("Reason", hostileLine)
	b.review("node-refuse")
	if words := b.commandInDialog("form node refuse"); words[len(words)-1] != hostileLine {
		t.Errorf("a shell would read the command as %q", words)
	}
	b.confirmDialog("Refuse")
	if got := refusals(); len(got) != 1 || got[0].Name != "shop" || got[0].Reason != hostileLine {
		t.Errorf("refused: %+v", got)
	}
	b.See(hostileLine)
	undo()

	b.Press("New refusal…")
	b.Fill("Owner or app", "web")
	b.confirmDialog("Refuse")
	if got := refusals(); len(got) != 1 || got[0].Name != "web" {
		t.Errorf("refused: %+v", got)
	}
	undo()

	b.See("shop/0")
	b.PressBeside("Refuse owner…", endOfKey(r.guestKey))
	b.confirmDialog("Refuse")
	if got := refusals(); len(got) != 1 || got[0].Owner.String() != r.guestKey || got[0].Instance != "" {
		t.Errorf("refused: %+v", got)
	}
	undo()
}

func (r *nodesRig) drain(t *testing.T, b consoleTab) {
	for name, input := range map[string]string{"node.drain": "on: true", "node.refuse": `target: "web"`} {
		if text := b.failureOfAction(name, `{node: "`+r.paris.peer+`", `+input+`}`); !strings.Contains(text, "does not use the socket of node paris") {
			t.Errorf("%s for another node: %q", name, text)
		}
	}
	if r.isDraining(t, r.berlin) || r.isDraining(t, r.paris) || len(jsonOf[[]api.Refusal](t, r.me, "node", "refuse")) > 0 {
		t.Fatal("an order for paris has changed a node")
	}
	r.me.must("wait", "web")
	b.Press("Drain…")
	b.See("will stay on berlin, because no other host is named")
	b.Press("Wait until the node is empty")
	b.Press("Drain")
	b.See("cannot move, because no other host is named", "berlin is draining now")
	b.Press("Cancel")
	if !r.isDraining(t, r.berlin) {
		t.Error("berlin does not drain")
	}
	b.Press("Undrain")
	b.See("Drain…")
	if r.isDraining(t, r.berlin) {
		t.Error("berlin still drains")
	}
}

func (r *nodesRig) vouch(t *testing.T, b consoleTab) {
	r.guest.must("node", "vouch", "oslo", "--domain", hostileText)
	b.visit("nodes/" + r.oslo.peer)
	b.See(hostileTextShown)
	b.Press("Vouch…")
	b.See("oslo becomes a host of every instance that names your key")
	b.Fill("Most memory that counts", "lots")
	b.Press("Vouch")
	b.See(`--memory: "lots" is not a size`)
	b.Fill("Most memory that counts", "2G")
	b.Fill("Failure domain", "rack1")
	b.review("node-vouch")
	b.confirmDialog("Vouch")
	got := jsonOf[[]api.Vouch](t, r.me, "node", "vouch")
	if len(got) != 1 || got[0].Node.String() != r.oslo.peer || got[0].Memory != 2<<30 || got[0].Domain != "rack1" || got[0].Region != "eu-north" {
		t.Errorf("vouches: %+v", got)
	}
	b.Press("Withdraw…")
	b.See("depends on your vouch")
	b.confirmDialog("Withdraw")
	if left := jsonOf[[]api.Vouch](t, r.me, "node", "vouch"); len(left) > 0 {
		t.Errorf("vouches after the withdrawal: %+v", left)
	}
}

func (r *nodesRig) asMember(t *testing.T, b consoleTab) {
	r.guest.must("wait", "shop")
	b.load(r.guest.startConsole(t, t.TempDir()).link)
	b.See("1 replica of other owners")
	b.visit("nodes/" + r.berlin.peer)
	b.See("web/0", "256 MiB reserved", "of 256 MiB", "Only the node's operator sees", "does not use the socket of berlin", "Vouch…", "checks passed")
	b.SeeNo("Refuse…")
	if text := b.failureOfAction("node.drain", `{node: "`+r.berlin.peer+`", on: true}`); text == "" || r.isDraining(t, r.berlin) {
		t.Errorf("a member's drain: %q", text)
	}
	b.visit("members")
	b.See("Only the network's founder can", endOfKey(r.guestKey)+" you", "1 of 3", "valid")
	for _, button := range []string{"Invite…", "Quota…", "Revoke…"} {
		b.SeeNo(button)
	}
	if text := b.failureOfAction("members.set-quota", `{key: "`+r.guestKey+`", limits: {replicas: "0"}}`); text == "" || memberOf(t, r.me, r.guestKey).Quota.Replicas != 3 {
		t.Errorf("a member lifts its own quota: %q", text)
	}
}

func (r *nodesRig) asOperator(t *testing.T, b consoleTab) {
	operator := r.f.user("FORM_API=unix://"+r.paris.socket(), "XDG_CONFIG_HOME="+t.TempDir())
	if _, talk, code := operator.run("top", "--once"); code != 0 || !strings.Contains(talk, "cover only paris") {
		t.Errorf("form top without a kit: exit %d: %s", code, talk)
	}
	if _, talk, _ := operator.run("top", "--once", "--all"); strings.Contains(talk, "cover only") {
		t.Errorf("form top --all asks for one node, but says: %s", talk)
	}
	socket := "unix://" + r.paris.socket()
	b.load(operator.startConsole(t, t.TempDir(), "--api", socket, "--ticket", r.f.ticket).link)
	b.See("These figures cover only paris")
	b.visit("apps/shop/usage")
	b.See("these figures cover only paris")
	b.visit("nodes/" + r.berlin.peer)
	b.See("web/0", "shop/0", "Only a member's key can ask another node", "does not use the socket of berlin")
	b.visit("nodes/" + r.paris.peer)
	b.See("To vouch, you need a key", "checks passed")
	b.Press("Drain…")
	if got := b.commandInDialog("form "); !slices.Equal(got, []string{"form", "--api", socket, "--ticket", "TICKET", "node", "drain"}) {
		t.Errorf("the command should name the console's node, and hide its ticket: %q", got)
	}
	b.confirmDialog("Drain")
	if !r.isDraining(t, r.paris) || r.isDraining(t, r.berlin) {
		t.Error("paris should drain, and berlin should not")
	}
	b.Press("Undrain")
	b.See("Drain…")
	b.visit("members")
	b.See("Only the network's founder can", "This console runs without a key", endOfKey(r.guestKey))
	b.Press("Invite…")
	b.See("It can only pass on the ticket that it joined with")
	b.Press("Nodes")
	b.Press("Create ticket")
	newcomer, key := r.f.user("FORM_PEER="+r.paris.addr).withOwnKit(t, b.commandInDialog("form kit init")[3:]...)
	if ticketOf(t, newcomer, key).Invite != ticketOf(t, operator, r.paris.peer).Invite {
		t.Error("the ticket is not the one that paris has joined with")
	}
}

func (r *nodesRig) forget(t *testing.T, b consoleTab) {
	b.load(r.link())
	if text := b.failureOfAction("node.forget", `{node: "`+r.oslo.peer+`"}`); !strings.Contains(text, "is alive") {
		t.Fatalf("forgetting a live node: %q", text)
	}
	b.visit("nodes/" + r.oslo.peer)
	r.oslo.kill()
	b.See("oslo does not answer")
	b.Press("Forget…")
	b.See("all nodes will refuse oslo for good")
	b.Fill("Type oslo to confirm", "oslo")
	b.review("node-forget")
	b.confirmDialog("Forget")
	b.See("Nodes alive 2 of 2")
	if !memberOf(t, r.me, r.oslo.peer).Removed {
		t.Error("oslo is still a member")
	}
	b.visit("nodes/" + r.oslo.peer)
	b.See("The swarm has no such node")
}

// loseSocket confirms a drain after the console has changed from the shown node's socket to another node.
func (r *nodesRig) loseSocket(t *testing.T, b consoleTab) {
	b.visit("nodes/" + r.berlin.peer)
	b.See("checks passed")
	b.Press("Drain…")
	b.See("Drain berlin?")
	r.berlin.kill()
	b.See("this console does not use the socket of berlin")
	b.Press("Drain")
	b.See("so it has changed nothing")
	if r.isDraining(t, r.paris) {
		t.Error("the drain of berlin has drained paris")
	}
}

func memberOf(t *testing.T, u user, key string) api.Member {
	t.Helper()
	list := jsonOf[[]api.Member](t, u, "member", "ls")
	at := slices.IndexFunc(list, func(m api.Member) bool { return m.Key.String() == key })
	if at < 0 {
		t.Fatalf("%s is not among the members: %+v", key, list)
	}
	return list[at]
}
