package client

import (
	"fmt"
	"strings"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/stmt"
)

func TestVolumesAreOnTheNewHolderWhileTheFormerOneStillHasItsClaim(t *testing.T) {
	former, holder := stmt.Key{1}, stmt.Key{2}
	i := api.Instance{
		Replicas:   []api.Replica{{Node: former, Phase: string(crdt.ClaimRunning)}, {Node: holder, Phase: string(crdt.ClaimRunning)}},
		Protection: []api.Protection{{Holder: holder}},
	}
	if r, err := new(Client).VolumeReplica(t.Context(), i, 0); err != nil || r.Node != holder {
		t.Errorf("the volumes are on %v: %v", r.Node, err)
	}
}

func TestReachableReplicas(t *testing.T) {
	t.Parallel()
	r := func(slot int, phase, live string, ready bool) api.Replica {
		return api.Replica{Slot: slot, Phase: phase, Live: live, Ready: ready, Reason: fmt.Sprintf("%d-%s-%s", slot, phase, live)}
	}
	i := api.Instance{Name: "web", Status: api.StatusPending, Desired: api.Desired{Replicas: 4, Phase: "running"}, Replicas: []api.Replica{
		r(0, "launching", "alive", false), r(1, "running", "dead", true), r(2, "running", "alive", true), r(2, "draining", "alive", true), r(3, "fetching", "alive", false),
	}}
	got, err := new(Client).ReachableReplicas(i, Ref{Slot: -1})
	must(t, err)
	var order []string
	for _, r := range got {
		order = append(order, r.Reason)
	}
	if want := "2-running-alive 2-draining-alive 0-launching-alive 1-running-dead"; strings.Join(order, " ") != want {
		t.Errorf("order %v, want %s", order, want)
	}
	if got, err := new(Client).ReachableReplicas(i, Ref{Slot: 1}); err != nil || len(got) != 1 || got[0].Slot != 1 {
		t.Errorf("slot 1: %v, %v", got, err)
	}
	for slot, want := range map[int]int{3: api.ExitFailed, 7: api.ExitNotFound} {
		if _, err := new(Client).ReachableReplicas(i, Ref{Slot: slot}); ExitCode(err) != want {
			t.Errorf("slot %d: %v, exit %d, want %d", slot, err, ExitCode(err), want)
		}
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestAPlainStatusIsOnlyTheReason(t *testing.T) {
	i := api.Instance{Status: api.StatusFailure, Reason: "{ a } is unknown"}
	for isPlain, want := range map[bool]string{true: i.Reason, false: "FAILURE { reason: { a } is unknown }"} {
		if got := (&Client{cfg: Config{PlainStatus: isPlain}}).StatusText(i); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
