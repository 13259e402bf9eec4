package overview_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/overview/overviewtest"
	"github.com/formthefog/formation/cmd/internal/protocol/attention"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/lists"
)

func readConcerns(t *testing.T, swarm *overviewtest.Swarm, kind string) (overview.Swarm, []overview.Concern) {
	t.Helper()
	s, err := overview.Read(t.Context(), swarm.Dial(swarm.Config()))
	must(t, err)
	return s, lists.Filter(s.Attention, func(c overview.Concern) bool { return c.Kind == kind })
}

// appsOn returns the positions of the apps on a node.
func appsOn(swarm *overviewtest.Swarm, node int) (apps []int) {
	for app := range swarm.Apps {
		if swarm.NodeOf(app) == node {
			apps = append(apps, app)
		}
	}
	return apps
}

func TestEveryAppOfADeadNodeIsDownAndHasItsPlaceInTheQueue(t *testing.T) {
	t.Parallel()
	swarm := overviewtest.New(t, 2, 160)
	victims := appsOn(swarm, 1)
	if len(victims) < 46 {
		t.Fatalf("the node has only %d apps", len(victims))
	}
	swarm.ChangeNode(0, func(n *crdt.Node) { n.Total.CPUs, n.Total.Memory = 64, 128<<30 }) // without room, an app joins no queue
	swarm.KillNode(1)
	s, down := readConcerns(t, swarm, attention.AwaitsTakeover)
	if marked := lists.Count(s.Apps, func(a overview.App) bool { return a.Down }); len(down) != len(victims) || marked != len(victims) {
		t.Fatalf("of %d apps, %d need attention and %d are marked as down", len(victims), len(down), marked)
	}
	slices.SortFunc(down, func(a, b overview.Concern) int { return strings.Compare(a.App, b.App) }) // as the planner visits them
	for n, c := range down {
		want := fmt.Sprintf("%s is down: node-0001 does not answer; the replica is number %d of %d in the queue for a takeover", c.Name, n+1, len(victims))
		if c.Text != want || c.Place != n+1 || c.Severity != overview.Critical || !strings.Contains(fmt.Sprint(c.Remedies), "12 replicas a minute") {
			t.Fatalf("got %+v, want %q", c, want)
		}
	}

	swarm.TakeOver(victims[0], 0, false)
	_, down = readConcerns(t, swarm, attention.AwaitsTakeover)
	if len(down) != len(victims) || down[0].Place != 0 || !strings.HasSuffix(down[0].Text, "is starting on node-0000") ||
		!strings.Contains(down[1].Text, fmt.Sprintf(" of %d in the queue", len(victims)-1)) {
		t.Errorf("while the first app starts, %d are down: %+v", len(down), down[:2])
	}
}

func TestAnAppThatWasStartedOnAnEmptyDiskNeedsAttention(t *testing.T) {
	t.Parallel()
	swarm := overviewtest.New(t, 2, 20)
	app := appsOn(swarm, 1)[0]
	swarm.KillNode(1)
	swarm.TakeOver(app, 0, true)
	s, emptied := readConcerns(t, swarm, attention.StartedEmpty)
	want := overviewtest.AppName(app) + " was started on an empty disk on node-0000: its earlier files are only on node-0001, which does not answer"
	if len(emptied) != 1 || emptied[0].Text != want || emptied[0].Severity != overview.Warning || s.Apps[app].Down {
		t.Fatalf("got %+v, want %q", emptied, want)
	}
	for _, step := range []string{"start that node", "form restore FILE --name", "--replicate sync"} {
		if !strings.Contains(fmt.Sprint(emptied[0].Remedies), step) {
			t.Errorf("the remedies lack %q: %v", step, emptied[0].Remedies)
		}
	}
}
