//go:build e2e

package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"github.com/formthefog/formation/internal/testing/browsertest"
)

// TestE2EConsoleOverview watches three nodes from their first app to the death of the node that the console uses.
func TestE2EConsoleOverview(t *testing.T) {
	t.Parallel()
	flags := []string{"--vm-driver", "fake", "--accept", "any", "--takeover-delay", "2s"}
	f := emptyFleet(t)
	f.start(append(flags, "--name", "berlin", "--region", "eu")...)
	f.ticket = strings.TrimSpace(f.as(f.nodes[0]).must("net", "invite", "--role", "node,owner"))
	f.start(append(flags, "--name", "paris", "--join", f.ticket)...)
	f.start(append(flags, "--name", "tokyo", "--join", f.ticket)...)
	names := map[*member]string{f.nodes[0]: "berlin", f.nodes[1]: "paris", f.nodes[2]: "tokyo"}
	me := f.as(f.nodes[0])
	me.setUp()
	ship := func(name, lines string, args ...string) {
		dir := t.TempDir()
		writeProjectFile(t, filepath.Join(dir, "Formfile"), "NAME "+name+"\nMEM 256M\nDISK 1G\nNOCOPY\nENTRYPOINT [\"true\"]\n"+lines)
		me.must(append([]string{"ship", dir, "--timeout", "5m"}, args...)...)
	}
	console := me.startConsole(t, t.TempDir())
	b := consoleTab{browsertest.Start(t), t}
	b.load(console.link)
	b.See("No app yet", "Nothing runs", "3 of 3")
	b.review("overview-empty")

	ship("db", "REPLICAS 1\nVOLUME /data 1G\nREPLICATE sync copies=3\n", "--wait")
	ship("web", "REPLICAS 2\n", "--wait=all")
	ship("render", "REPLICAS 1\n", "--region", "mars", "--no-wait")
	b.See("Needs attention", "render", "web/1", "3 of 4", "of 512 MiB")
	b.Await("two copies in step", `document.querySelectorAll(".chip.copy:not(.trouble)").length === 2`)
	b.review("overview")
	var overflows bool
	b.Eval(`(() => {
		const [map, card] = [".ring", ".ring .map-node"].map((s) => document.querySelector(s));
		card.style.height = "200px"; // as with five long names
		const overflows = card.getBoundingClientRect().top < map.getBoundingClientRect().top;
		card.style.height = "";
		return overflows;
	})()`, &overflows)
	if overflows {
		t.Error("a tall card leaves the map")
	}
	b.Press("Apps")
	b.See("3 apps", "2 of 2")
	b.review("apps")
	me.must("rm", "render")
	b.SeeNo("render")

	t.Run("the link", func(t *testing.T) { checkConsoleLinks(t, b.in(t), console) })

	holder := f.memberOf(me.instance("db").Replicas[0].Node.String())
	b.load(f.as(holder).startConsole(t, t.TempDir()).link)
	b.visit("nodes/" + holder.peer)
	b.See("What if this node dies?", "db would keep 2 of 3 copies in step")
	b.review("what-if")
	b.Press("Overview")
	holder.kill()
	b.See("2 of 3", "form ls --attention")
	survivor := f.nodes[slices.IndexFunc(f.nodes, func(m *member) bool { return m != holder })]
	replicaOn := func(node string) string {
		return fmt.Sprintf(`[...document.querySelectorAll(".map-node")].some((card) => %s &&
			[...card.querySelectorAll(".chip:not(.copy, .trouble, .left)")].some((chip) => chip.textContent.startsWith("db")))`, node)
	}
	isHolder := fmt.Sprintf(`card.querySelector("a").textContent === %q`, names[holder])
	b.Await("db to run on another node", replicaOn("!("+isHolder+")"))
	if now := readyReplicas(f.as(survivor).instance("db"), holder); len(now) != 1 {
		t.Errorf("the page shows a takeover, but db has the ready replicas %v", now)
	}
	b.review("overview-takeover")

	b.Press("History")
	b.Await("the present on the map", replicaOn("!("+isHolder+")"))
	b.Focus("Step of the history")
	b.Type(kb.Home)
	b.See("Before the first recorded change")
	var steps int
	b.Eval(`Number(document.querySelector("input[type=range]").max)`, &steps)
	var wasOnHolder, hasReason bool
	for step := 1; step <= steps && !hasReason; step++ {
		b.Type(kb.ArrowRight)
		b.Await("the next step", fmt.Sprintf(`document.querySelector("input[type=range]").value === "%d"`, step))
		var onHolder, moved bool
		b.Eval(replicaOn(isHolder), &onHolder)
		b.Eval(replicaOn("!("+isHolder+")"), &moved)
		wasOnHolder = wasOnHolder || onHolder
		hasReason = moved && strings.Contains(b.Text(), "Why: ")
	}
	if !wasOnHolder || !hasReason {
		t.Errorf("the history shows db on %s: %v; its move with a reason: %v", names[holder], wasOnHolder, hasReason)
	}
	b.review("history")
	b.Press("Earlier")
	b.Press("Later")
	b.Press("Only those that change the map")
	b.Await("more events", fmt.Sprintf(`document.querySelectorAll(".steps li").length > %d`, steps))

	for _, m := range f.nodes {
		if m != holder {
			m.kill()
		}
	}
	b.See("offline", "The console keeps trying to reach a node")
	b.visit("apps")
	b.Await("the buttons to be disabled", `document.querySelector(".action > button:disabled")?.title === "The console is offline"`)
	b.Press("Overview")
	b.review("offline")
	holder.run()
	b.SeeNo("offline")
}

// checkConsoleLinks tries in a real browser what the guard's own tests try with single requests.
func checkConsoleLinks(t *testing.T, b consoleTab, console *consoleProcess) {
	address, _, _ := strings.Cut(console.link, "#")
	var kept string
	b.Eval(`location.hash + document.cookie + localStorage.length`, &kept)
	if kept != "#/apps0" {
		t.Errorf("the address, the cookies and the lasting storage have %q", kept)
	}
	stranger := browsertest.Start(t)
	stranger.Open(console.link)
	stranger.See("This link is used up")

	// This page is on another port of the same machine, like an app behind form forward.
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "<!doctype html><title>other</title>") }))
	defer other.Close()
	var token string
	b.Eval(`sessionStorage.getItem("token")`, &token)
	stranger.ExpectErrors()
	stranger.Open(other.URL)
	var got []string
	stranger.Eval(fmt.Sprintf(`Promise.all([
		fetch(%[1]q + "api/swarm.history", { method: "POST", body: "{}", headers: { Authorization: "Bearer " + %[2]q } }).then(() => "read", () => "refused"),
		new Promise((end) => Object.assign(new WebSocket(%[1]q + "api/swarm.follow", ["formation", %[2]q]), { onopen: () => end("socket"), onerror: () => end("refused") })),
		import(%[1]q + "lib/htm.mjs").then(() => "script", () => "refused"),
	])`, address, token), &got)
	if !slices.Equal(got, []string{"refused", "refused", "refused"}) {
		t.Errorf("a page of another origin got %q, although it knew the token", got)
	}

	second := b.NewTab()
	second.Open(address + "#/apps")
	second.See("2 apps")
	second.Press("Lock")
	second.See("The console is locked")
	second.Close()
	b.See("The console is locked")
	b.review("locked")
	b.Eval("location.assign("+browsertest.Quote(console.newLink())+")", nil)
	b.See("Overview")
	console.stop()
	b.See("form ui has stopped")
}
