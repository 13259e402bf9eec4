//go:build e2e

package e2e

import (
	"fmt"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview/overviewtest"
	"github.com/formthefog/formation/internal/testing/browsertest"
)

// TestE2EConsoleAfterANodesDeath has the real API and form ui. The test makes the nodes' claims, so the queue stands still.
func TestE2EConsoleAfterANodesDeath(t *testing.T) {
	t.Parallel()
	swarm := overviewtest.New(t, 2, 25) // as many as a table shows at first
	var victims []int
	for app := range swarm.Apps {
		if swarm.NodeOf(app) == 1 {
			victims = append(victims, app)
		}
	}
	b := consoleTab{browsertest.Start(t), t}
	b.load(emptyFleet(t).user("FORM_API=unix://"+swarm.Socket).startConsole(t, t.TempDir()).link)
	b.visit("apps")
	swarm.KillNode(1)
	b.Await("every app of the node to be marked as down",
		fmt.Sprintf(`[...document.querySelectorAll("td .badge")].filter((badge) => badge.textContent === "down").length === %d`, len(victims)))

	name := overviewtest.AppName(victims[0])
	b.Press(name)
	b.See(name+" is down", fmt.Sprintf(" of %d in the queue for a takeover", len(victims)), "12 replicas a minute")
	b.SeeNo("Deploy a fix")
	b.review("app-queued")

	swarm.TakeOver(victims[0], 0, true)
	b.See(name+" needs attention", name+" was started on an empty disk", "start that node")
	b.SeeNo(name + " is down")
	b.review("app-started-empty")
}
