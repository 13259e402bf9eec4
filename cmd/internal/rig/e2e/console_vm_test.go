//go:build e2e

package e2e

import (
	"fmt"
	"testing"
	"time"

	"github.com/formthefog/formation/internal/testing/browsertest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// TestE2EConsoleOnRealVMs deploys an app in the browser, and types in its terminal. It then kills the app's node,
// through which form ui is connected too, and watches the same page show the takeover.
func TestE2EConsoleOnRealVMs(t *testing.T) {
	testtier.NeedAll(t) // TestE2EConsoleAfterANodesDeath has the takeover with fake VMs
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	const app = "web"
	f := newFleet(t, 1, "--takeover-delay", "2s", "--name", "first")
	first := f.nodes[0]
	me := f.as(first).withImages(t)
	me.setUp()
	b := me.openConsole(t, t.TempDir())
	b.Patience = bootTime
	b.Eval("globalThis.neverReloaded = true", nil)

	begun := time.Now()
	b.startDeployment("deploy", "Container image", "Image", "web:1", "Memory", "256M", "Volumes", "/data:1G")
	b.Press("More options")
	b.Fill("Disk", "1G")
	b.Press("Show the plan")
	b.See("Copies sync")
	b.Press("Deploy " + app)
	b.See(app + " is ready")
	t.Logf("RESULT: deployed in %.0f s", time.Since(begun).Seconds())
	for _, name := range []string{"second", "third"} { // only now, so that the app runs on the first
		f.start("--join", f.ticket, "--accept", "any", "--takeover-delay", "2s", "--name", name)
	}

	consoleAppOnRealVM(t, f, me, b, app)
	consoleDataOnRealVM(t, f, me, b, app)
	if holder := f.awaitCopies(app, nil, 2); holder != first {
		t.Fatalf("the app has moved to %s", holder.dir)
	}
	b.runInTerminal(app, "echo kept-$((6*7)) >/data/last && sync && echo written-$?", "written-0")

	b.visit("apps/" + app)
	b.awaitReadyOn("first")
	first.crash()
	begun = time.Now()
	b.awaitReadyOn("second|third")
	t.Logf("RESULT: the page shows the takeover %.0f s after the crash", time.Since(begun).Seconds())
	b.review("takeover")
	successor := f.awaitCopies(app, first, 1)
	b.awaitReadyOn(map[*member]string{f.nodes[1]: "second", f.nodes[2]: "third"}[successor])
	b.runInTerminal(app, "cat /data/last", "kept-42")
	b.Await("the page never to have loaded again", "globalThis.neverReloaded === true")
}

func (b consoleTab) openTerminal(app string) {
	b.t.Helper()
	b.visit("apps/" + app + "/terminal")
	b.Press("Open a terminal")
	b.Await("a prompt", `/[#$]\s*$/.test(document.querySelector(".xterm-rows")?.textContent ?? "")`)
}

// enterLine types into the open terminal. Type sends a key's character even if the page has handled the key, so
// xterm would get each twice.
func (b consoleTab) enterLine(line string) {
	b.t.Helper()
	b.Fill("Terminal input", line)
	b.Type("\r")
}

// runInTerminal types a line into a new terminal of the app, and waits for a text.
func (b consoleTab) runInTerminal(app, line, want string) {
	b.t.Helper()
	b.openTerminal(app)
	b.enterLine(line)
	b.See(want)
}

// awaitReadyOn waits until an app's page is live, and shows a ready replica on a node whose name matches.
func (b consoleTab) awaitReadyOn(pattern string) {
	b.t.Helper()
	b.Await("a ready replica on "+pattern, fmt.Sprintf(`document.querySelector(".side .badge").textContent === "live" &&
		[...document.querySelectorAll("table[aria-label=Replicas] tbody tr")].some((row) =>
			row.querySelector(".badge").textContent === "ready" && new RegExp(%s).test(row.querySelector("[data-title=Node]").textContent))`,
		browsertest.Quote(pattern)))
}
