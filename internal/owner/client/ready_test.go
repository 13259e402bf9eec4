package client

import (
	"errors"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/text/progress"
)

// Slots are called replicas: "0 launching" reads as a count.
func TestProgressLineNamesReplicas(t *testing.T) {
	t.Parallel()
	c := newNode(t).dial()
	a, b := stmt.Key{1}, stmt.Key{2}
	i := api.Instance{Name: "web", Status: api.StatusPending, Desired: api.Desired{Replicas: 2}, Replicas: []api.Replica{
		{Slot: 0, Node: a, Phase: "launching"}, {Slot: 1, Node: b, Phase: "fetching"},
	}}
	want := "web: PENDING, 0/2 ready; replica 0 is launching on " + a.Short() + "; replica 1 is fetching on " + b.Short()
	if got := c.progressLine(t.Context(), i); got != want {
		t.Errorf("%q, want %q", got, want)
	}
	i.Reason = "0 of 2 replicas ready: replica 0 is launching"
	if got, want := c.progressLine(t.Context(), i), "web: PENDING, 0/2 ready ("+i.Reason+")"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

// A daemon that omits a replica's generation may report the previous release's failure for a new
// one.
func TestOldReleasesFailureIsTolerated(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name  string
		r     api.Replica
		older bool
	}{
		{"the old pack fails", api.Replica{Pack: "old"}, true},
		{"the new pack fails", api.Replica{Pack: "new"}, false},
		{"the old pack serves, and the change is refused", api.Replica{Pack: "old", Ready: true}, false},
		{"the daemon reports the generation", api.Replica{Pack: "old", Generation: 2}, false},
		{"no pack yet", api.Replica{}, false},
		{"the replica's node is dead", api.Replica{Pack: "old", Live: "dead"}, false},
	} {
		if got := mayBeOldFailure(api.Instance{Replicas: []api.Replica{tc.r}}, "new"); got != tc.older {
			t.Errorf("%s: %v", tc.name, got)
		}
	}
}

// form keeps waiting for an app that exits until its database answers, but gives up on one that
// never starts.
func TestRestartingAppGetsAGracePeriod(t *testing.T) {
	t.Parallel()
	restarting := api.Instance{Status: api.StatusFailure, Replicas: []api.Replica{{Phase: "unhealthy", Pack: "new", Generation: 1}}}
	given := api.Instance{Status: api.StatusFailure, Replicas: []api.Replica{{Phase: "failed", Pack: "new", Generation: 1}}}
	begun := time.Unix(1000, 0)
	j := failureJudge{begun: begun}
	for _, tc := range []struct {
		after  time.Duration
		i      api.Instance
		failed bool
	}{
		{time.Minute, restarting, false},
		{time.Minute + 20*time.Second, restarting, false},
		{time.Minute + 25*time.Second, api.Instance{Status: api.StatusPending}, false},
		{time.Minute + 35*time.Second, restarting, false},
		{time.Minute + 35*time.Second + time.Minute, restarting, false}, // as long as a guest reports a failed start
		{time.Minute + 35*time.Second + restartGrace, restarting, true},
		{4 * time.Minute, api.Instance{Status: api.StatusSuccess}, false},
		{4*time.Minute + time.Second, given, true},
	} {
		if got := j.hasFailed(tc.i, "new", begun.Add(tc.after)); got != tc.failed {
			t.Errorf("%s of %s after %s: %v", tc.i.Status, "new", tc.after, got)
		}
	}
}

// A health check measures a different time at each attempt, which must not print a new line.
func TestProgressIgnoresMeasurements(t *testing.T) {
	t.Parallel()
	ctx, heard := listen(t)
	p := newNode(t).dial().NewReporter(ctx, "waiting")
	for _, reason := range []string{"no answer after 250 ms", "no answer after 1.3 s", "no answer after 250 ms", "400 Bad Request"} {
		p.Report(ctx, api.Instance{Name: "web", Status: api.StatusPending, Reason: reason})
	}
	if got := heard.texts(progress.TypeState); len(got) != 2 {
		t.Errorf("%d lines, want 2: %q", len(got), got)
	}
}

func TestEachReplicaOfACommitHasItsOwnTime(t *testing.T) {
	start := time.Unix(1000, 0)
	ready := start.Add(time.Minute)
	d := readyDeadline{limit: ReadyLimit(api.Instance{Replicas: []api.Replica{{StartedAt: &start, ReadyAt: &ready}}})}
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
