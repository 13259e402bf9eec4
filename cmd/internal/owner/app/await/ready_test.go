package await

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/conn/client/clienttest"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
)

// Slots are called replicas: "0 launching" reads as a count.
func TestProgressLineNamesReplicas(t *testing.T) {
	t.Parallel()
	c := clienttest.NewNode(t).Dial()
	a, b := stmt.Key{1}, stmt.Key{2}
	i := api.Instance{Name: "web", Status: api.StatusPending, Desired: api.Desired{Replicas: 2}, Replicas: []api.Replica{
		{Slot: 0, Node: a, Phase: "launching"}, {Slot: 1, Node: b, Phase: "fetching"},
	}}
	want := "web: PENDING, 0/2 ready; replica 0 is launching on " + a.Short() + "; replica 1 is fetching on " + b.Short()
	if got := progressLine(t.Context(), c, i); got != want {
		t.Errorf("%q, want %q", got, want)
	}
	i.Reason = "0 of 2 replicas ready: replica 0 is launching"
	if got, want := progressLine(t.Context(), c, i), "web: PENDING, 0/2 ready (replica 0 is launching)"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// A health check measures a different time at each attempt, which must not print a new line.
func TestProgressIgnoresMeasurements(t *testing.T) {
	t.Parallel()
	ctx, heard := clienttest.Listen(t)
	p := NewReporter(ctx, clienttest.NewNode(t).Dial(), "waiting")
	for _, reason := range []string{"no answer after 250 ms", "no answer after 1.3 s", "no answer after 250 ms", "400 Bad Request"} {
		p.Report(ctx, api.Instance{Name: "web", Status: api.StatusPending, Reason: reason})
	}
	if got := heard.Texts(progress.TypeState); len(got) != 2 {
		t.Errorf("%d lines, want 2: %q", len(got), got)
	}
}

func TestEachReplicaOfACommitHasItsOwnTime(t *testing.T) {
	start := time.Unix(1000, 0)
	ready := start.Add(time.Minute)
	d := readyDeadline{limit: appinfo.ReadyLimit(api.Instance{Replicas: []api.Replica{{StartedAt: &start, ReadyAt: &ready}}})}
	for _, c := range []struct {
		minute  time.Duration
		replica api.Replica
		late    bool
	}{
		{0, api.Replica{Pack: "old", StartedAt: &start}, false},
		{5, api.Replica{Pack: "new"}, false}, // still fetching
		{10, api.Replica{Pack: "new", StartedAt: &start}, false},
		{13, api.Replica{Pack: "new", StartedAt: &start}, false},
		{14, api.Replica{Pack: "new", StartedAt: &start, Ready: true}, false},
		{15, api.Replica{Pack: "new", StartedAt: &start, Slot: 1}, false},
		{19, api.Replica{Pack: "new", StartedAt: &start, Slot: 1}, true},
	} {
		err := d.check(api.Instance{Pack: "new", Replicas: []api.Replica{c.replica}}, start.Add(c.minute*time.Minute))
		if errors.As(err, new(ReleaseFailure)) != c.late {
			t.Errorf("minute %d: %v", c.minute, err)
		}
	}
}

// The node refuses the first change, and has not judged the second when the wait begins.
func TestUndoingARefusedChangeSucceeds(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i, host := n.Dial(), n.AddInstance("web"), n.Join("rome", clienttest.NodeKey)
	ctx, heard := clienttest.Listen(t)
	publish := func(code codes.Code) {
		claim := crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Pack: clienttest.SomePack, SpecGeneration: n.Instance(c, i.ID).Generation}
		claim.SetReason(codes.Why{Code: code}, string(code))
		host.Publish(i.ID, claim)
	}
	publish(codes.ChangeRefused)
	n.Wanted.Store(1)
	n.Code.Store(codes.ChangeRefused)
	n.StatusWord.Store(api.StatusFailure)
	must(t, edit.Spec(ctx, c, i, func(s *appspec.Spec) { s.MemoryBytes = 2 << 30 }))
	must(t, ServeUntilStored(ctx, c, cid.MustParse(clienttest.SomePack), i.ID, nil, time.Minute))
	if err := Ready(ctx, c, i.ID, Release{Pack: clienttest.SomePack}); !errors.As(err, new(ReleaseFailure)) {
		t.Fatalf("the refused change ends with %v", err)
	}

	must(t, edit.Spec(ctx, c, i, func(s *appspec.Spec) { s.MemoryBytes = 256 << 20 }))
	_, err := Until(ctx, c, i.ID, func(w *client.Waiting, now api.Instance) (bool, error) {
		if w.HasFailed(now) {
			return false, errors.New("the old refusal counts")
		}
		n.StatusWord.Store(api.StatusSuccess)
		publish("")
		return true, nil
	})
	must(t, errors.Join(err, Ready(ctx, c, i.ID, Release{Pack: clienttest.SomePack})))
	if warnings := heard.Texts(progress.TypeWarning); len(warnings) > 0 {
		t.Errorf("the warnings are %q", warnings)
	}
}

func TestReadyWaitsForAReplicaThatMustEnd(t *testing.T) {
	t.Parallel()
	n := clienttest.NewNode(t)
	c, i := n.Dial(), n.AddInstance("web")
	must(t, edit.Spec(t.Context(), c, i, func(s *appspec.Spec) { s.Replicas = 1 }))
	claim := crdt.Claim{Phase: crdt.ClaimRunning, Ready: true, Pack: clienttest.SomePack, SpecGeneration: n.Instance(c, i.ID).Generation}
	n.Join("rome", clienttest.NodeKey).Publish(i.ID, claim)
	n.StatusWord.Store(api.StatusSuccess)
	surplus := n.Join("oslo", clienttest.Key(41))
	claim.Slot = 1
	surplus.Publish(i.ID, claim)

	brief, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := Ready(brief, c, i.ID, Release{Pack: clienttest.SomePack}); client.ExitCode(err) != api.ExitTimeout {
		t.Fatalf("while two replicas serve, the wait ends with %v", err)
	}
	claim.Phase, claim.Ready = crdt.ClaimDraining, false
	surplus.Publish(i.ID, claim)
	must(t, Ready(t.Context(), c, i.ID, Release{Pack: clienttest.SomePack}))
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
