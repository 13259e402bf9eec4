package admin

import (
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/app/ship/shiptest"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// A replica cannot move if every other node already runs its instance, and form says so.
func TestDrainSaysWhyAReplicaStays(t *testing.T) {
	t.Parallel()
	here, second, third := stmt.Key{1}, stmt.Key{2}, stmt.Key{3}
	nodes := []api.Node{{Key: here, Live: "alive"}, {Key: second, Live: "alive"}, {Key: third, Live: "alive"}}
	left := func(hosts ...stmt.Key) []remainingReplica {
		return []remainingReplica{{instance: "wide", replica: api.Replica{Slot: 2}, hosts: hosts}}
	}
	if got := whyNotMoved(left(here, second), nodes, here); got != "" {
		t.Errorf("whyNotMoved with a free node = %q, want no reason", got)
	}
	if got := whyNotMoved(left(here, second, third), nodes, here); !strings.Contains(got, "wide/2 cannot move, because every other node already runs that instance") {
		t.Errorf("whyNotMoved with no free node = %q, want the reason that the replica cannot move", got)
	}
	if got := whyNotMoved([]remainingReplica{{instance: "big", lacksRoom: true}}, nodes, here); !strings.Contains(got, "big/0 waits for a node with room") {
		t.Errorf("whyNotMoved with small standbys = %q", got)
	}
	nodes[1].Labels, nodes[2].Labels = map[string]string{nodelabel.Witness: nodelabel.WitnessVotes}, map[string]string{nodelabel.Writes: nodelabel.WritesNothing}
	if got := whyNotMoved(left(here), nodes, here); !strings.Contains(got, "witnesses, or cannot write") {
		t.Errorf("whyNotMoved with a witness and a full disk = %q", got)
	}
}

func TestADrainWaitsForAReplicaThatHasStoppedToMove(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		desired appspec.Phase
		code    codes.Code
		waits   bool
	}{{appspec.PhaseRunning, codes.Moving, true}, {appspec.PhaseRunning, codes.SwitchedOff, false}, {appspec.PhaseStopped, codes.Moving, false}} {
		var i api.Instance
		i.Desired.Phase = string(tt.desired)
		if got := needsItsNode(i, api.Replica{Phase: string(crdt.ClaimStopped), Code: tt.code}); got != tt.waits {
			t.Errorf("%+v: got %v", tt, got)
		}
	}
}

func TestADrainIsFollowedOnlyOnANodeThatHearsOfIt(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	far, c := n.Join("far", clienttest.Key(10)), n.Dial()
	err := AwaitDrainNews(t.Context(), c, far.Key, time.Millisecond)
	if client.ExitCode(err) != api.ExitTimeout || !strings.Contains(err.Error(), "has not heard from far") {
		t.Errorf("while the nodes are cut off: %v", err)
	}
	heard := make(chan error)
	go func() { heard <- AwaitDrainNews(t.Context(), c, far.Key, NewsLimit) }()
	far.Drain()
	must(t, <-heard)
}

func TestTheAPIShowsCopies(t *testing.T) {
	t.Parallel()
	p := shiptest.NewPair(t, "sync", crdt.CopyInStep)
	r := p.Instance(p.Client, p.ID).Replicas[0]
	if len(r.Copies) != 1 || r.Copies[0].Node != p.A.Key || r.Copies[0].State != "in-step" || r.Copies[0].InStepAt == nil || r.Loss != "nothing" {
		t.Errorf("the replica is %+v", r)
	}
	nodes, err := p.Client.API().Nodes(t.Context())
	must(t, err)
	for _, n := range nodes {
		if (n.Copies == 1) != (n.Name == "a") {
			t.Errorf("%s keeps %d copies", n.Name, n.Copies)
		}
	}
	left, err := replicasOn(t.Context(), p.Client, p.B.Key, false)
	if err != nil || len(left) != 1 || whyNotMoved(left, nodes, p.B.Key) != "" {
		t.Errorf("a drain would leave %+v, %v", left, err)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
