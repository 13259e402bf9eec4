//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/dnstest"
)

// appPage is the page of one app, and plain form to check its effects.
type appPage struct {
	consoleTab
	f   *fleet
	me  user
	app string
}

func (p appPage) run(name string, test func(appPage)) {
	if !p.t.Run(name, func(t *testing.T) {
		p := p
		p.consoleTab = p.in(t)
		test(p)
	}) {
		p.t.FailNow() // each part builds on the last
	}
}

func (p appPage) awaitInstance(what string, ok func(api.Instance) bool) {
	p.t.Helper()
	p.f.eventually(2*time.Minute, what, func() error {
		if i := p.me.instance(p.app); !ok(i) {
			return fmt.Errorf("%+v", i)
		}
		return nil
	})
}

// confirm presses the button of the open dialog, and waits until that closes.
func (p appPage) confirm(button string) {
	p.t.Helper()
	p.Press(button)
	p.Await("the dialog to close", `!document.querySelector("dialog[open]")`)
}

func countReadyReplicas(i api.Instance) (n int) {
	for _, r := range i.Replicas {
		if r.Ready && r.Live != "dead" && r.Generation >= i.Generation {
			n++
		}
	}
	return n
}

func (p appPage) ship(entrypoint ...string) (talk string, code int) {
	argv, err := json.Marshal(entrypoint)
	must(p.t, err)
	dir := p.t.TempDir()
	writeProjectFile(p.t, filepath.Join(dir, "Formfile"),
		fmt.Sprintf("NAME %s\nMEM 256M\nDISK 1G\nNOCOPY\nREPLICAS 1\nVOLUME /data 1G\nEXPOSE 8080 public\nENTRYPOINT %s\n", p.app, argv))
	_, talk, code = p.me.run("ship", dir, "--wait", "--timeout", "3m")
	return talk, code
}

func TestE2EConsoleApp(t *testing.T) {
	t.Parallel()
	dns := dnstest.Start(t)
	f := newFleet(t, 1, "--vm-driver", "fake", "--ingress", "--ingress-http", "127.0.0.1:"+lastingPort(t), "--ingress-https", "off",
		"--ingress-domain", "apps.test", "--ingress-resolver", dns.Address.String())
	f.start("--join", f.ticket, "--accept", "any", "--vm-driver", "fake")
	me := f.as(f.nodes[0])
	me.setUp()
	p := appPage{me.openConsole(t, t.TempDir()), f, me, "web"}

	p.visit("apps/web")
	p.See(`you have no instance "web"`, "Deploy an app")
	if talk, code := p.ship("serve"); code != 0 {
		t.Fatal(talk)
	}
	p.See("1 of 1 replica ready", "in step", "apps.test", "Replica 0 is on")

	p.run("domains", func(p appPage) { p.checkDomains(dns) })
	p.run("jobs", appPage.checkJobs)
	p.run("terminal", appPage.checkTerminal)
	p.run("logs", appPage.checkLogs)
	p.run("a broken release", appPage.checkBrokenRelease)
	p.run("head", appPage.checkHead)
	p.run("usage", appPage.checkUsage)
	p.run("move and takeover", appPage.checkMoves)
	p.run("delete", appPage.checkDelete)
}

func (p appPage) checkDomains(dns *dnstest.Server) {
	p.Press("Add a domain…")
	p.See("Enter a domain first")
	p.Fill("Domain", "no such name")
	p.Press("Add")
	p.Await("the refusal", `!!document.querySelector("dialog .notice.bad")`)
	p.Fill("Domain", "shop.test")
	p.review("app-domain-add")
	p.confirm("Add")
	if got := p.me.instance(p.app).Spec.Domains; !slices.Equal(got, []string{"shop.test"}) {
		p.t.Errorf("the domains are %q", got)
	}
	p.See("not working", "Create in DNS", "shop.test. A 127.0.0.1")
	p.review("app-summary")
	dns.Set("shop.test. A 127.0.0.1")
	p.f.eventually(time.Minute, "the domain to work", func() error {
		if out, talk, code := p.me.run("domain", "check", p.app); code != 0 {
			return fmt.Errorf("%s%s", out, talk)
		}
		return nil
	})
	p.Press("Check again")
	p.See("works at", "http://shop.test:")
	p.Press("Remove…")
	p.See("visitors of shop.test will no longer reach web")
	p.confirm("Remove")
	if got := p.me.instance(p.app).Spec.Domains; len(got) > 0 {
		p.t.Errorf("the domains are still %q", got)
	}
}

func (p appPage) checkJobs() {
	p.Press("Jobs")
	p.See("No scheduled jobs")
	p.Press("Add a job…")
	p.Fill("Name", "tidy")
	p.Fill("Command", "echo 'all tidy'")
	p.Fill("Schedule", "0 3 1 1 *")
	p.Fill("Time zone", "Europe/Berlin")
	p.Fill("Time limit", "soon")
	p.Press("Add")
	p.See(`the time limit "soon"`)
	p.Fill("Time limit", "2m")
	p.confirm("Add")
	if jobs := p.me.instance(p.app).Spec.Jobs; len(jobs) != 1 || jobs[0].Zone != "Europe/Berlin" || jobs[0].TimeoutSeconds != 120 ||
		!slices.Contains(jobs[0].Command, "echo 'all tidy'") {
		p.t.Fatalf("the jobs are %+v", jobs)
	}
	p.me.must("jobs", "add", p.app, "broken", "@yearly", "--", "false", hostileText)
	p.See("broken", "@yearly")
	p.PressBeside("Run now", "tidy")
	p.See("succeeded")
	p.PressBeside("Run now", "broken")
	p.See("exit code 1")
	if out := p.me.must("jobs", "logs", p.app, "tidy"); !strings.Contains(out, "all tidy") {
		p.t.Errorf("the run has printed %q", out)
	}
	p.review("app-jobs")
	p.PressBeside("Output", "exit code 1")
	p.See("Output of broken", "false "+hostileTextShown+" Close")
	p.review("app-job-output")
	const failure = "the job broken of web has failed with exit code 1"
	if out := p.me.must("ls", "--attention"); !strings.Contains(out, failure) {
		p.t.Errorf("form ls --attention: %s", out)
	}
	p.visit("")
	p.See(failure)
	p.visit("apps/web/jobs")
	p.PressBeside("Output", "exit code 1")
	p.confirm("Close")
	p.Press("Pause all")
	p.awaitInstance("the jobs to pause", func(i api.Instance) bool { return i.Spec.JobsPaused })
	p.Press("Resume all")
	p.awaitInstance("the jobs to resume", func(i api.Instance) bool { return !i.Spec.JobsPaused })
	p.PressBeside("Remove…", "broken")
	p.See("the record of the runs of broken is deleted")
	p.Fill("Type broken to confirm", "broken")
	p.confirm("Remove")
	if jobs := p.me.instance(p.app).Spec.Jobs; len(jobs) != 1 || jobs[0].Name != "tidy" {
		p.t.Errorf("the jobs are %+v", jobs)
	}
}

// checkTerminal relies on a fake VM, which prints a command instead of running it.
func (p appPage) checkTerminal() {
	p.Press("Terminal")
	p.See("Open a terminal")
	p.Await("no xterm before the press", `!performance.getEntriesByType("resource").some((r) => r.name.includes("lib/xterm"))`)
	p.Eval(`!!(navigator.clipboard.writeText = navigator.clipboard.write = () => { throw new Error("the guest has reached the clipboard") })`, nil)
	p.Fill("Command", "\x1b]52;c;b3duZWQ=\a\x1b[38;2;0;200;0mgreen\x1b[0m "+strings.TrimSuffix(hostileText, "\u202e"))
	p.Press("Open a terminal")
	p.See("green <img src=x onerror=alert(1)>", "ended with exit code 0")
	p.Await("a colour, which needs a style attribute", `[...document.querySelectorAll(".xterm-rows span")].some((s) => getComputedStyle(s).color === "rgb(0, 200, 0)")`)
	p.Await("xterm's own sheet", `getComputedStyle(document.querySelector(".xterm-rows")).whiteSpace === "pre"`)
	p.Await("Shift+Tab to be left to the browser", `document.querySelector(".xterm textarea").dispatchEvent(
		new KeyboardEvent("keydown", { key: "Tab", keyCode: 9, shiftKey: true, cancelable: true }))`)
	p.Await("the title to stay", `document.title === "web · Formation"`)
	p.Fill("Command", "")
	p.Press("Reconnect")
	p.See("exec bash || exec sh", "ended with exit code 0")
	p.SeeNo("green")
	p.review("app-terminal")
	if events := p.me.must("events", p.app); strings.Count(events, "terminal") != 2 {
		p.t.Errorf("the node has not recorded two terminals:\n%s", events)
	}
}

// printInFakeVM appends to the log of the app's first replica.
func (p appPage) printInFakeVM(text string) {
	p.t.Helper()
	i, written := p.me.instance(p.app), 0
	must(p.t, filepath.WalkDir(p.f.memberOf(i.Replicas[0].Node.String()).dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, i.ID+"-0/app.log") {
			return nil // the node also deletes files meanwhile
		}
		log, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		defer log.Close()
		written, err = log.WriteString(text)
		return err
	}))
	if written == 0 {
		p.t.Fatal("the replica has no app.log")
	}
}

func (p appPage) checkLogs() {
	const rows = `document.querySelectorAll(".log-line").length`
	p.Eval(`!!(globalThis.WebSocket = class extends WebSocket { constructor(...a) { super(...a); globalThis.lastSocket = this } })`, nil)
	p.Press("Logs")
	p.See("-0 started", "1 line")
	p.printInFakeVM("\x1b[32mINFO\x1b[0m a needle\n" + hostileText + "\n")
	p.See("␛[32mINFO␛[0m a needle", hostileTextShown, "3 lines")
	p.review("app-logs")

	p.Eval(`(globalThis.broken = lastSocket).close()`, nil)
	p.Await("a new stream", `lastSocket !== broken`)
	p.printInFakeVM("after the break\n")
	p.See("after the break", "4 lines")

	var flood strings.Builder
	for n := range 3000 {
		fmt.Fprintf(&flood, "request %d\n", n)
	}
	p.printInFakeVM(flood.String())
	p.See("request 2999")
	p.Await("a bounded page", rows+` === 1000`)
	p.Eval(`document.querySelector(".log").scrollBy(0, -500)`, nil)
	p.See("Paused")
	p.printInFakeVM("while paused\n")
	p.See("Paused, 1 new line")
	p.SeeNo("while paused")
	p.Press("Resume")
	p.See("while paused")

	p.Fill("Search", "NEEDLE")
	p.Await("the match from before the flood", rows+` === 1 && document.querySelector(".log mark")?.textContent === "needle"`)
	p.Fill("Search", "info a")
	p.Await("a match across a colour code", rows+` === 1 && document.querySelector(".log mark")?.textContent === "INFO␛[0m a"`)
	p.Choose("Replica", "web/0")
	p.See("form logs -t -f web/0", "1 matching line")
}

func (p appPage) checkBrokenRelease() {
	good := p.me.instance(p.app).Pack
	if talk, code := p.ship("false", "panic: DATABASE_URL is not set", hostileText); code == 0 {
		p.t.Fatalf("the release works: %s", talk)
	}
	p.Press("Summary")
	p.See("The latest release failed, so the previous one serves", "exited with code 1", "panic: DATABASE_URL is not set", hostileTextShown)
	p.SeeNo("-0 started")
	p.review("app-undone")
	p.Press("Read the logs")
	p.Choose("Release", "Previous release")
	p.See("--pack "+good, "-0 started")
	p.SeeNo("DATABASE_URL")
	p.Choose("Release", "Failed release")
	p.See("DATABASE_URL")
	p.SeeNo("-0 started")
	if out := p.me.must("logs", "--pack", good, p.app); !strings.Contains(out, "-0 started\n") || strings.Contains(out, "DATABASE_URL") {
		p.t.Errorf("form logs --pack prints %q", out)
	}
	p.me.must("manage", "rollback", p.app, "--wait")
	p.Press("Summary")
	p.SeeNo("The latest release failed")
}

func (p appPage) checkHead() {
	before := p.me.instance(p.app).Spec.Restart
	p.Press("Restart")
	p.See("Restart web: done")
	if i := p.me.instance(p.app); i.Spec.Restart != before+1 || countReadyReplicas(i) != 1 {
		p.t.Errorf("after a restart: %+v", i)
	}
	p.Press("Stop")
	p.See("web is stopped")
	p.awaitInstance("the stop", func(i api.Instance) bool { return i.Desired.Phase == "stopped" })
	p.Press("Start")
	p.awaitInstance("the start", func(i api.Instance) bool { return countReadyReplicas(i) == 1 })
	p.me.must("update", p.app, "--lifetime", "1s")
	p.See("Its lifetime has ended")
	p.SeeNo("Press Start")
	p.Press("Extend…")
	p.Fill("Lifetime from now", "off")
	p.review("app-extend")
	p.confirm("Extend")
	p.awaitInstance("a new lifetime", func(i api.Instance) bool { return !i.Expired && countReadyReplicas(i) == 1 })
	p.Press("Scale…")
	p.Fill("Replicas", "2")
	p.See("web has data, and each further replica would start without it")
	p.Press("Let each replica have its own data")
	p.See("form scale web 2 --separate-data", "web gets 1 more replica")
	p.confirm("Scale")
	p.awaitInstance("two replicas", func(i api.Instance) bool { return countReadyReplicas(i) == 2 })
	p.See("2 of 2 replicas ready")
	p.Press("Scale…")
	p.Fill("Replicas", "1")
	p.See("web loses 1 replica", "of web/1 aside for seven days", "Type web first")
	p.Fill("Type web to confirm", "web")
	p.review("app-scale")
	p.confirm("Scale")
	p.awaitInstance("one replica", func(i api.Instance) bool { return len(i.Replicas) == 1 })
}

func (p appPage) checkUsage() {
	p.Press("Usage")
	p.Choose("Range", "Last 15 minutes")
	p.See("--history 15m", "Not measured: these VMs are fake", "at most.")
	p.Await("a chart", `document.querySelector(".chart canvas")?.width > 100`)
	p.review("app-usage")
}

// checkMoves kills the second of two nodes, so that the replica waits for its owner.
func (p appPage) checkMoves() {
	isProtected := func(i api.Instance) bool {
		return countReadyReplicas(i) == 1 && len(i.Replicas) == 1 && len(i.Protection) > 0 && i.Protection[0].InStep == 1
	}
	holder := func() *member { return p.f.memberOf(p.me.instance(p.app).Replicas[0].Node.String()) }
	p.Press("Summary")
	for moved := false; !moved || holder() != p.f.nodes[1]; moved = true {
		p.awaitInstance("a copy", isProtected)
		from := holder()
		p.Press("Move…")
		p.See("with all its data")
		p.confirm("Move")
		p.awaitInstance("the move", isProtected)
		if holder() == from {
			p.t.Fatal("the replica has not moved")
		}
	}
	p.f.nodes[1].kill()
	p.See("node down", "Replica 0 waits for you", "web is down", "web needs a takeover by its owner", "start the nodes that do not answer", "Restore a backup")
	p.SeeNo("Deploy a fix")
	p.review("app-node-down")
	p.Press("Take over…")
	p.See("a takeover of web/0 by", "may lose")
	p.Fill("Type web to confirm", "web")
	p.review("app-takeover")
	p.confirm("Take over")
	if !slices.ContainsFunc(p.me.instance(p.app).Replicas, func(r api.Replica) bool { return r.Ready && p.f.memberOf(r.Node.String()) == p.f.nodes[0] }) {
		p.t.Error("the first node runs no ready replica")
	}
}

func (p appPage) checkDelete() {
	p.Press("Delete…")
	p.See("sets the volumes", "form restore --deleted web")
	p.Await("the question to need the name", `document.querySelector("dialog [type=submit]").disabled`)
	p.Fill("Type web to confirm", "web")
	p.review("app-delete")
	p.confirm("Delete")
	p.See("web has been deleted", "Bring a deleted app back")
	p.review("app-deleted")
	if _, _, code := p.me.run("status", p.app); code != api.ExitNotFound {
		p.t.Errorf("form status exits with %d", code)
	}
}

// consoleAppOnRealVM types in the terminal of a running app, and reads its usage.
func consoleAppOnRealVM(t *testing.T, f *fleet, me user, b consoleTab, app string) {
	b = b.in(t)
	b.openTerminal(app)
	b.enterLine("echo typed-$((6*7)) | tee /data/typed; sync; echo size $(stty size) wide")
	b.See("typed-42")
	if out := me.must("manage", "exec", app+"/0", "--", "cat", "/data/typed"); out != "typed-42\n" {
		t.Errorf("the terminal has written %q", out)
	}
	const sizes = `[...document.querySelector(".xterm-rows").textContent.matchAll(/size (\d+) (\d+)/g)].map((m) => Number(m[2]))`
	b.Await("the size", sizes+`[0] > 100`)
	b.review("app-terminal-real")
	b.Resize(700, 900)
	f.eventually(time.Minute, "the guest to learn the new size", func() error {
		var columns []int
		b.enterLine("echo size $(stty size) narrow")
		b.Eval(sizes, &columns)
		if !slices.ContainsFunc(columns, func(n int) bool { return n < 100 }) {
			return fmt.Errorf("the guest has %v columns", columns)
		}
		return nil
	})
	b.Resize(1360, 900)
	b.Await("a question before the tab closes", `!dispatchEvent(new Event("beforeunload", { cancelable: true }))`)
	b.enterLine(`echo "locale=$LANG"`)
	b.See("locale=C.UTF-8")
	b.enterLine("exit 7")
	b.See("ended with exit code 7", "Reconnect")

	b.Press("Usage")
	b.Await("the charts of CPU, memory, network, disk traffic and space", `document.querySelectorAll(".chart canvas").length === 5`)
	b.review("app-usage-real")
}
