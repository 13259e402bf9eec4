package overview

import (
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestADeadHolderIsNoCopy(t *testing.T) {
	nodes := threeNodes()
	f := explain.Forecast{Copies: []explain.CopyForecast{{Instance: someID, Holder: nodes[0].Key, Wanted: 2, HolderAbsent: true, IsLast: true}}}
	o := describeForecast(f, nodes[1], nodes, []api.Instance{healthyApp()}, nil)
	if c := o.Copies[0]; c.Severity != Critical || c.Left != 0 || o.Summary != "if n2 died, 1 replica would lose the last reachable copy" {
		t.Errorf("the outcome is %+v", o)
	}
}

func TestAForecastTellsWhatOtherOwnersWouldLose(t *testing.T) {
	nodes, caller := threeNodes(), &stmt.Key{9}
	f := explain.Forecast{Replicas: []explain.ReplicaForecast{{Instance: someID, Verdict: explain.Waits, Obstacle: explain.OnlyCopy, Loss: world.LossEverything}}}
	o := describeForecast(f, nodes[0], nodes, nil, caller)
	if len(o.Network) != 1 || o.Network[0].Severity != Critical || !strings.Contains(o.Network[0].Text, "lose all data") ||
		o.Network[0].Remedies[0].Command != "form node status n1 --what-if --all" || !strings.HasSuffix(o.Summary, "apps of other owners would be affected") {
		t.Errorf("the outcome is %+v", o)
	}

	o = describeForecast(f, nodes[0], nodes, []api.Instance{healthyApp()}, caller)
	if backup := o.Replicas[0].Remedies[1]; len(o.Network) != 0 || backup.Command != "" || !strings.HasPrefix(backup.Text, "for its owner") {
		t.Errorf("with the apps of all owners, the outcome is %+v", o)
	}
}

func TestTheRemediesOfAForecastFitTheNodesState(t *testing.T) {
	nodes := threeNodes()
	f := explain.Forecast{Replicas: []explain.ReplicaForecast{{Instance: someID, Verdict: explain.Waits, Obstacle: explain.OnlyCopy}}}
	for live, want := range map[string]string{"alive": "if that happens, start n1 again", "dead": "start n1 again"} {
		nodes[0].Live = live
		got := describeForecast(f, nodes[0], nodes, []api.Instance{healthyApp()}, nil).Replicas[0].Remedies
		if offersBackup := len(got) > 1; got[0].Text != want || offersBackup != (live == "alive") {
			t.Errorf("the node is %s, and the remedies are %q", live, got)
		}
	}
}
